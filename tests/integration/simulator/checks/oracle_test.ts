import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { Ready } from "../../../../src/core/ready.ts";
import { EMPTY_CONF, type MemberId } from "../../../../src/core/types.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import {
  type CheckName,
  Violation,
} from "../../../../src/simulator/base/violation.ts";
import type { MemberView } from "../../../../src/simulator/checks/member_view.ts";
import { Oracle } from "../../../../src/simulator/checks/oracle.ts";
import { RaftChecks } from "../../../support/simulator/checks/raft_checks.ts";
import type { GroupDisk } from "../../../../src/simulator/world/disk.ts";
import { log } from "../../../support/core/cluster.ts";
import { newView } from "../../../support/simulator/fixtures.ts";

const CONF = { ...EMPTY_CONF, voters: [1, 2, 3] };

/** The parts of a core that the checks read. */
class Core {
  role = "follower";
  term = 1;
  commitIndex = 0;
  appliedIndex = 0;
  lastIndex: number;
  conf = CONF;
  readonly disk: GroupDisk;

  constructor(disk: GroupDisk) {
    this.disk = disk;
    this.lastIndex = disk.written.lastIndex;
  }

  termAt(index: number): number | undefined {
    return index <= this.disk.written.lastIndex
      ? this.disk.written.termAt(index)
      : undefined;
  }

  check(): void {}
}

/** Three members with the same two uncommitted entries of term 1. */
class Group {
  readonly members: MemberView[] = [];
  readonly cores: Core[] = [];
  readonly oracle: Oracle = new Oracle(CONF);
  readonly raft: RaftChecks = new RaftChecks({
    members: this.members,
    oracle: this.oracle,
    marks: new MarkCounter(),
    handOverTicks: 50,
    mute: [],
  });

  constructor() {
    for (const id of [1, 2, 3]) {
      const { committed } = this.oracle;
      const disk = newView(committed);
      const entries = log(1, 1);
      disk.recordWrite({ entries });
      disk.persist({ group: 1, entries });
      const core = new Core(disk);
      this.cores.push(core);
      const member = {
        id,
        generation: 1,
        disk,
        core: core as unknown as RawNode,
      };
      this.members.push(member);
      this.raft.started(member, member.core);
    }
  }

  /** Changes fields of a member's core and passes the core to the checks. */
  step(id: MemberId, after: Partial<Core>): void {
    const { core, member } = this.#of(id);
    Object.assign(core, after);
    this.oracle.observe(member, core as unknown as RawNode);
    this.raft.observe(member, core as unknown as RawNode);
  }

  /** Makes a member win an election with its own vote and one other vote. */
  elect(id: MemberId, term: number): void {
    this.raft.votes(term, id % 3 + 1, id);
    this.step(id, { role: "leader", term });
  }

  /** Passes a Ready of a member to the checks. */
  write(id: MemberId, ready: Partial<Ready>): void {
    const { core, member } = this.#of(id);
    const all = { entries: [], ...ready } as unknown as Ready;
    this.raft.readyTaken(member, core as unknown as RawNode, all);
  }

  #of(id: MemberId): { readonly core: Core; readonly member: MemberView } {
    const core = this.cores[id - 1];
    const member = this.members[id - 1];
    if (core === undefined || member === undefined) {
      throw new RangeError(`Cannot find member ${id}`);
    }
    return { core, member };
  }
}

const CASES: readonly {
  readonly check: CheckName;
  readonly wrong: string;
  readonly run: (group: Group) => void;
}[] = [
  {
    check: "electionSafety",
    wrong: "two leaders of the same term (§3.4)",
    run: (group) => {
      group.elect(1, 2);
      group.step(3, { role: "leader", term: 2 });
    },
  },
  {
    check: "oneVotePerTerm",
    wrong: "a member that votes for two candidates (H01)",
    run: ({ raft }) => {
      raft.votes(2, 3, 1);
      raft.votes(2, 3, 1);
      raft.votes(2, 3, 2);
    },
  },
  {
    check: "leaderAppendOnly",
    wrong: "a leader that truncates its log",
    run: (group) => {
      group.elect(1, 2);
      group.step(1, { lastIndex: 1 });
    },
  },
  {
    check: "logMatching",
    wrong: "two logs with an equal entry after different entries",
    run: ({ members, oracle }) => {
      const entries = log(1, 2, 3);
      const others = log(2, 2, 3);
      for (const [at, written] of [entries, others].entries()) {
        const member = members[at];
        member?.disk.written.append(written);
        if (member !== undefined) oracle.entriesWritten(member, written);
      }
    },
  },
  {
    check: "commitMonotonic",
    wrong: "a commit index after the end of the log",
    run: (group) => group.step(1, { commitIndex: 3 }),
  },
  {
    check: "commitMonotonic",
    wrong: "an applied index above the commit index",
    run: (group) => group.step(1, { appliedIndex: 1 }),
  },
  {
    check: "commitOnQuorum",
    wrong: "a follower whose commit index is above that of the group",
    run: (group) => group.step(1, { commitIndex: 1 }),
  },
  {
    check: "commitOfOwnTerm",
    wrong: "a leader that commits an entry of an earlier term (§3.6.2)",
    run: (group) => {
      group.elect(1, 2);
      group.step(1, { commitIndex: 2 });
    },
  },
  {
    check: "committedNotPopped",
    wrong: "a member that replaces a committed entry",
    run: (group) => {
      group.elect(1, 1);
      group.step(1, { commitIndex: 2 });
      group.write(2, { entries: log(2).slice(0, 1) });
    },
  },
  {
    check: "committedForever",
    wrong: "a member that has another entry at a committed index",
    run: (group) => {
      group.elect(1, 1);
      group.step(1, { commitIndex: 2 });
      group.members[1]?.disk.written.append(log(2));
      group.step(2, { commitIndex: 1, lastIndex: 1 });
    },
  },
  {
    check: "currentIndex",
    wrong: "a missing entry at the last index",
    run: (group) => group.step(1, { lastIndex: 3 }),
  },
  {
    check: "monotonicTerm",
    wrong: "a term that decreases (H18)",
    run: (group) => {
      group.step(1, { term: 4 });
      group.step(1, { term: 3 });
    },
  },
];

describe("RaftChecks and Oracle", () => {
  it("accepts members that elect a leader, commit entries and apply them", () => {
    const group = new Group();
    group.elect(1, 1);
    group.step(1, { commitIndex: 2 });
    for (const id of [1, 2, 3]) {
      group.step(id, { commitIndex: 2, appliedIndex: 2 });
    }
    assertEquals(group.oracle.committed.lastIndex, 2);
  });

  for (const { check, run, wrong } of CASES) {
    it(`${check} detects ${wrong}`, () => {
      const error = assertThrows(() => run(new Group()), Violation);
      assertEquals(error.check, check, error.message);
    });
  }
});
