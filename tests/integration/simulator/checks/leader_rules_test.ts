import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { AppendEntries } from "../../../../src/core/message.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { Ready } from "../../../../src/core/ready.ts";
import type {
  CoreStatus,
  ProgressStatus,
} from "../../../../src/core/status.ts";
import {
  type ConfState,
  EMPTY_CONF,
  type MemberId,
} from "../../../../src/core/types.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import {
  isMajority,
  rolesAfter,
} from "../../../../src/simulator/checks/conf_model.ts";
import { WitnessChecks } from "../../../support/simulator/checks/leader_checks.ts";
import { BoundChecks } from "../../../support/simulator/checks/member_checks.ts";
import type { MemberView } from "../../../../src/simulator/checks/member_view.ts";
import {
  announcesCommit,
  drawJointPlan,
} from "../../../support/simulator/attacks/schedules.ts";
import { drawOptions } from "../../../../src/simulator/options/draw_options.ts";
import { assertViolation } from "../../../support/simulator/fixtures.ts";

/** Members 1 and 2 are data voters. Member 3 is a witness. */
const CONF: ConfState = { ...EMPTY_CONF, voters: [1, 2, 3], witnesses: [3] };

const ELECTION_TICKS = 4;

/** The leader's view of a member that keeps up. */
function inStep(id: MemberId, matchIndex: number): ProgressStatus {
  return {
    id,
    state: "replicate",
    matchIndex,
    nextIndex: matchIndex + 1,
    pendingSnapshotIndex: 0,
    inflightCount: 0,
    batchBytes: 0,
    recentActive: true,
    paused: false,
    learner: false,
    lostLog: false,
    lagging: false,
  };
}

/** The parts of a leader (member 1) that the checkers read. */
class Leader {
  readonly id = 1;
  readonly role = "leader";
  readonly term = 5;
  conf = CONF;
  commitIndex = 0;
  lastIndex = 10;
  progress = [inStep(1, 10), inStep(2, 10), inStep(3, 0)];

  status(): Partial<CoreStatus> {
    const { id, conf, progress } = this;
    return {
      id,
      conf,
      progress,
      uncommittedBytes: 0,
      pendingReads: 0,
    };
  }

  /** This object, with the type that the checkers expect. */
  get core(): RawNode {
    return this as unknown as RawNode;
  }
}

describe("WitnessChecks (thesis §11.7.2, H89)", () => {
  function watch(leader: Leader): WitnessChecks {
    const checks = new WitnessChecks(ELECTION_TICKS, new MarkCounter());
    checks.stepped(leader.core);
    checks.ticked(leader.core);
    return checks;
  }

  function sent(to: MemberId, last: number): Ready {
    const message: AppendEntries = {
      type: "appendEntries",
      from: 1,
      to,
      term: 5,
      prevLogIndex: last - 1,
      prevLogTerm: 5,
      commitIndex: 0,
      entries: [{ type: "omitted", term: 5, index: last }],
    };
    return {
      messages: [message],
      messagesAfterPersist: [],
    } as unknown as Ready;
  }

  it("rejects sending a witness an entry that a data voter is missing", () => {
    const leader = new Leader();
    const checks = watch(leader);
    leader.progress = [inStep(1, 11), inStep(2, 10), inStep(3, 0)];
    leader.lastIndex = 11;
    checks.readyTaken(leader.core, sent(3, 10));
    checks.readyTaken(leader.core, sent(2, 11));
    assertViolation(
      () => checks.readyTaken(leader.core, sent(3, 11)),
      "sends entry 11 to the witness 3",
    );
  });

  it("rejects sending a witness an entry that no data voter has", () => {
    const leader = new Leader();
    const checks = watch(leader);
    leader.progress = [inStep(1, 10), inStep(3, 0)];
    assertViolation(
      () => checks.readyTaken(leader.core, sent(3, 11)),
      "only hold entries up to 10",
    );
  });

  it("ignores a data voter that has lagged for an election timeout", () => {
    const leader = new Leader();
    const checks = watch(leader);
    leader.progress = [inStep(1, 11), inStep(2, 10), inStep(3, 0)];
    leader.lastIndex = 11;
    for (let i = 0; i < ELECTION_TICKS; i++) checks.ticked(leader.core);
    checks.stepped(leader.core);
    checks.readyTaken(leader.core, sent(3, 11));
  });

  it("ignores a data voter that already lagged before the witness joined", () => {
    const leader = new Leader();
    const checks = watch(leader);
    const without = { ...CONF, voters: [1, 2, 4], witnesses: [] };
    leader.conf = without;
    leader.progress = [inStep(1, 12), inStep(2, 11), inStep(4, 12)];
    leader.lastIndex = 12;
    for (let i = 0; i <= ELECTION_TICKS; i++) checks.ticked(leader.core);
    leader.conf = { ...without, voters: [1, 2, 4, 5], witnesses: [5] };
    leader.progress = [...leader.progress, inStep(5, 0)];
    checks.ticked(leader.core);
    checks.stepped(leader.core);
    checks.readyTaken(leader.core, sent(5, 12));
  });

  it("rejects an entry that is sent to a new witness before the data voters", () => {
    const leader = new Leader();
    leader.conf = { ...CONF, voters: [1, 2], witnesses: [] };
    leader.progress = [inStep(1, 10), inStep(2, 10)];
    const checks = watch(leader);
    leader.conf = CONF;
    leader.progress = [inStep(1, 11), inStep(2, 10), inStep(3, 0)];
    leader.lastIndex = 11;
    checks.stepped(leader.core);
    assertViolation(
      () => checks.readyTaken(leader.core, sent(3, 11)),
      "only hold entries up to 10",
    );
  });

  it("rejects a commit that counts a witness while a data voter is missing the entry", () => {
    const leader = new Leader();
    const checks = watch(leader);
    leader.progress = [inStep(1, 11), inStep(2, 10), inStep(3, 11)];
    leader.lastIndex = 11;
    leader.commitIndex = 10;
    checks.stepped(leader.core);
    leader.commitIndex = 11;
    assertViolation(
      () => checks.stepped(leader.core),
      "commits 11 with the help of witnesses",
    );
  });
});

describe("BoundChecks (H36)", () => {
  it("counts the bytes in flight to a follower", () => {
    const options = drawOptions(1);
    const checks = new BoundChecks({
      ...options,
      core: { maxAppendBytes: 100, maxInflightBytes: 200 },
    }, new MarkCounter());
    const entry = {
      type: "command",
      term: 5,
      index: 0,
      data: new Uint8Array(90),
    } as const;
    const written = { entryAt: () => entry };
    const member = { id: 1, disk: { written } } as unknown as MemberView;
    const leader = new Leader();
    const look = (nextIndex: number) => {
      leader.progress = [{ ...inStep(2, 0), nextIndex }];
      for (let i = 0; i < 10; i++) checks.check(member, leader.core);
    };
    look(3);
    assertViolation(() => look(6), "bytes in flight to 2");
  });
});

describe("drawJointPlan() (thesis §4.3)", () => {
  const conf: ConfState = { ...EMPTY_CONF, voters: [1, 2, 3, 4, 5] };

  it("puts a majority of the new voters on the leader's side and a majority of the old ones on the other side", () => {
    const random = new SimRandom(1).fork("plan");
    for (let i = 0; i < 50; i++) {
      const plan = drawJointPlan(conf, 1, [6, 7], random);
      assert(plan !== undefined);
      const isOutside = (id: MemberId) => plan.outside.includes(id);
      const after = rolesAfter(conf, plan.change);
      assertEquals(isOutside(1), false);
      assert(isMajority(after.votersOutgoing, isOutside));
      assert(isMajority(after.voters, (id) => !isOutside(id)));
    }
  });

  it("returns undefined in a joint configuration or if every majority includes the leader", () => {
    const random = new SimRandom(1).fork("plan");
    const small = { ...conf, voters: [1, 2] };
    assertEquals(drawJointPlan(small, 1, [], random), undefined);
    const joint = { ...conf, votersOutgoing: [1, 2, 3] };
    assertEquals(drawJointPlan(joint, 1, [], random), undefined);
  });

  it("isolates the leader when it announces the commit", () => {
    const plan = drawJointPlan(conf, 1, [], new SimRandom(1));
    assert(plan !== undefined);
    const trap = { ...plan, leader: 1, term: 5, index: 8 };
    const append = {
      type: "appendEntries",
      from: 1,
      to: 2,
      term: 5,
      prevLogIndex: 8,
      prevLogTerm: 5,
      entries: [],
    } as const;
    assertEquals(announcesCommit(trap, { ...append, commitIndex: 7 }), false);
    assertEquals(announcesCommit(trap, { ...append, commitIndex: 8 }), true);
    const later = { ...append, term: 6, commitIndex: 8 };
    assertEquals(announcesCommit(trap, later), false);
  });
});
