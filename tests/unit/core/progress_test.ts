import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  EMPTY_CONF,
  type Entry,
  type Message,
  RawNode,
} from "../../../src/core/mod.ts";
import {
  bytes,
  FakeHostCluster,
  log,
  restored,
} from "../../support/core/cluster.ts";
import { leaders, TICK_MS, Timeline } from "./timeline.ts";
import { drawFrom } from "../../support/random.ts";
import { PROFILE } from "../../../src/core/profile.ts";
import { scaled } from "../../support/effort.ts";

/** A core whose writes are durable immediately. */
class Bare {
  readonly node: RawNode;
  readonly sent: Message[] = [];

  constructor(id: number, entries: readonly Entry[], term: number) {
    const disk = {
      hardState: { term, vote: null, commit: 0 },
      entries: [...entries],
    };
    this.node = new RawNode({
      id,
      random: () => 0.5,
      restored: restored(disk, { ...EMPTY_CONF, voters: [1, 2, 3] }),
    });
  }

  /** Processes all Readys. A received snapshot is installed immediately. */
  process(): void {
    while (this.node.hasReady()) {
      const ready = this.node.ready();
      this.node.persisted(ready.number);
      this.sent.push(...ready.messages, ...ready.messagesAfterPersist);
      const last = ready.committedEntries.at(-1);
      if (last !== undefined) this.node.applied(last.index);
      this.node.check();
    }
  }
}

/** What happens to the first snapshot that is sent to the follower. */
type SnapshotOutcome = "arrives" | "lostAndReported" | "lostThoughReportedSent";

interface Case {
  /** Terms of the entries in the leader's log. All entries are committed. */
  readonly leader: readonly number[];
  readonly follower: readonly number[];
  /** The leader's log is compacted up to this index. */
  readonly compacted: number;
  readonly outcome: SnapshotOutcome;
}

/** A leader and a follower. A third voter has the same log as the leader. */
class Pair {
  readonly #bares: readonly Bare[];
  readonly #leader: Bare;
  readonly #fate: SnapshotOutcome;
  #isFirst = true;
  #now = 1_000;

  constructor(one: Case) {
    this.#leader = new Bare(1, log(...one.leader), 7);
    const peer = new Bare(2, log(...one.leader), 7);
    const follower = new Bare(3, log(...one.follower), 7);
    this.#bares = [this.#leader, peer, follower];
    this.#fate = one.outcome;
    this.#leader.node.campaign();
    // At first, only members 1 and 2 exchange messages. They commit all entries
    // without member 3.
    for (let i = 0; i < 9; i++) this.#exchange([1, 2]);
    const { commitIndex, conf } = this.#leader.node;
    assertEquals(commitIndex, one.leader.length + 1);
    const index = one.compacted;
    const term = this.#leader.node.termAt(index) ?? 0;
    this.#leader.node.compact({ index, term, conf }, index);
  }

  /**
   * Advances the time without any writes.
   *
   * @returns True if the follower has caught up.
   */
  pass(ticks: number): boolean {
    const [leader, , follower] = this.#bares;
    if (leader === undefined || follower === undefined) return false;
    for (let i = 0; i < ticks; i++) {
      this.#now += TICK_MS;
      leader.node.tick(this.#now);
      for (let hop = 0; hop < 6; hop++) this.#exchange([1, 2, 3]);
      const { commitIndex } = follower.node;
      if (commitIndex === leader.node.commitIndex) return true;
    }
    return false;
  }

  #exchange(ids: readonly number[]): void {
    for (const bare of this.#bares) bare.process();
    for (const bare of this.#bares) {
      for (const message of bare.sent.splice(0)) {
        if (ids.includes(message.to) && !this.#loses(message)) {
          this.#bares[message.to - 1]?.node.step(message);
        }
      }
    }
  }

  #loses(message: Message): boolean {
    if (message.type !== "installSnapshot" || !this.#isFirst) return false;
    this.#isFirst = false;
    if (this.#fate === "arrives") return false;
    const isBelievedSent = this.#fate === "lostThoughReportedSent";
    this.#leader.node.reportSnapshot(message.to, isBelievedSent);
    return true;
  }
}

function* cases(): Generator<Case> {
  const leader = [1, 1, 2, 4, 4];
  const followers = [
    ...leader.map((_, i) => leader.slice(0, i)),
    leader,
    [1, 1, 1, 1, 1, 1, 1],
    [1, 1, 3, 3],
    [3],
  ];
  for (const follower of followers) {
    for (let compacted = 0; compacted <= leader.length + 1; compacted++) {
      for (
        const outcome of [
          "arrives",
          "lostAndReported",
          "lostThoughReportedSent",
        ] as const
      ) yield { leader, follower, compacted, outcome };
    }
  }
}

describe("replication to a follower (§3.5, §5.3)", () => {
  it("completes from any state of the follower's log, without further writes (H34)", () => {
    let count = 0;
    for (const one of cases()) {
      count++;
      assert(new Pair(one).pass(8), `stuck: ${JSON.stringify(one)}`);
    }
    assert(count > 150, `there were ${count} cases`);
  });

  it("completes after any loss of messages, and then has no unacknowledged appends (H32, H33)", () => {
    for (let seed = 1; seed <= scaled(60); seed++) {
      const next = drawFrom(seed);
      const cluster = new FakeHostCluster(3, {
        config: {
          maxInflightCount: 1 + next(3),
          maxAppendBytes: 40 + next(200),
          maxInflightBytes: 240 + next(400),
          [PROFILE]: { adaptiveFlow: next(2) === 0 },
          stallTicks: 0,
        },
      });
      cluster.elect(1);
      const time = new Timeline(cluster);
      const kinds = ["appendEntries", "appendEntriesResponse"];
      for (let step = 0; step < 60; step++) {
        const loss = next(4);
        cluster.drop = (m) => {
          const isLost = kinds.includes(m.type) && next(4) < loss;
          if (isLost && next(3) === 0) cluster.node(m.from).reportUnsent(m);
          return isLost;
        };
        for (let i = next(6); i > 0; i--) {
          cluster.node(1).propose([bytes("a".repeat(next(90)))]);
          if (next(3) === 0) cluster.process(1);
        }
        if (next(8) === 0) cluster.node(1).reportUnreachable(2 + next(2));
        cluster.settle();
        if (next(3) === 0) time.pass(1);
      }
      cluster.drop = () => false;
      time.pass(12);
      const { lastIndex, commitIndex, progress } = cluster.node(1).status();
      assertEquals(leaders(cluster), [1]);
      assertEquals(commitIndex, lastIndex);
      for (const peer of progress) {
        assertEquals(peer.matchIndex, lastIndex);
        assertEquals(peer.inflightCount, 0);
        assertEquals(cluster.node(peer.id).commitIndex, lastIndex);
      }
    }
  });

  it("tells a follower the last commit index even if all appends with this index are lost (H31)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.node(1).propose([bytes("a")]);
    cluster.drop = (m) =>
      m.type === "appendEntries" && m.entries.length === 0 ||
      m.type === "heartbeat";
    cluster.settle();
    assertEquals(cluster.node(3).commitIndex, 1);
    cluster.drop = (m) => m.type === "appendEntries";
    new Timeline(cluster).pass(1);
    assertEquals(cluster.node(3).commitIndex, 2);
  });
});
