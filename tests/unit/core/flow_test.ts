import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { BatchSize } from "../../../src/core/flow.ts";
import { resolveConfig } from "../../../src/core/config.ts";
import {
  entryBytes,
  type MemberId,
  type Message,
  type ProgressStatus,
} from "../../../src/core/mod.ts";
import { bytes, FakeHostCluster, log } from "../../support/core/cluster.ts";
import { leaders, Timeline } from "./timeline.ts";
import { PROFILE } from "../../../src/core/profile.ts";

const KIB = 1_024;

function progressOf(cluster: FakeHostCluster, id: MemberId): ProgressStatus {
  const leader = leaders(cluster)[0] ?? 1;
  const found = cluster.node(leader).status().progress.find((p) => p.id === id);
  if (found === undefined) throw new Error(`Cannot find progress of ${id}`);
  return found;
}

/**
 * Returns the size of each append to a member, in order. Omits appends without
 * entries.
 */
function appendSizes(messages: readonly Message[], to: MemberId): number[] {
  return messages.flatMap((m) =>
    m.type === "appendEntries" && m.to === to && m.entries.length > 0
      ? [m.entries.reduce((sum, entry) => sum + entryBytes(entry), 0)]
      : []
  );
}

/** Creates a group in which member 3 is missing many entries of 4 KiB. */
function lagging(count: number): [FakeHostCluster, Timeline] {
  // With at most two appends in flight, the entries need several round trips.
  const cluster = new FakeHostCluster(3, { config: { maxInflightCount: 2 } });
  cluster.elect(1);
  cluster.drop = (m) => m.to === 3 && m.type === "appendEntries";
  const command = new Uint8Array(4 * KIB - 32);
  cluster.node(1).propose(Array.from({ length: count }, () => command));
  cluster.settle();
  // All messages in flight to member 3 are lost.
  cluster.node(1).reportUnreachable(3);
  return [cluster, new Timeline(cluster)];
}

/**
 * Creates a group whose leader has just sent an entry of 4 MiB to member 3.
 * Appends to member 3 do not arrive, but are added to `sent`. All
 * other messages arrive.
 */
function sendingLargeEntry(
  state: string,
): { cluster: FakeHostCluster; time: Timeline; sent: Message[] } {
  const cluster = new FakeHostCluster(3);
  cluster.elect(1);
  const sent: Message[] = [];
  cluster.drop = (m) => {
    const isHeld = m.type === "appendEntries" && m.to === 3;
    if (isHeld) sent.push(m);
    return isHeld;
  };
  if (state === "probe") cluster.node(1).reportUnreachable(3);
  assertEquals(progressOf(cluster, 3).state, state);
  cluster.node(1).propose([new Uint8Array(4_096 * KIB - 32)]);
  cluster.settle();
  return { cluster, time: new Timeline(cluster), sent };
}

describe("BatchSize", () => {
  it("doubles once per round trip while appends reach the limit", () => {
    const batch = new BatchSize(resolveConfig({}));
    assertEquals(batch.bytes, 64 * KIB);
    batch.acknowledged(5);
    assertEquals(batch.bytes, 64 * KIB);
    for (let i = 1; i <= 9; i++) batch.cut(i * 10);
    batch.acknowledged(9);
    assertEquals(batch.bytes, 64 * KIB);
    batch.acknowledged(10);
    assertEquals(batch.bytes, 128 * KIB);
    batch.acknowledged(90);
    assertEquals(batch.bytes, 128 * KIB);
    for (let i = 10; i < 20; i++) {
      batch.cut(i * 10);
      batch.acknowledged(i * 10);
    }
    assertEquals(batch.bytes, 1_024 * KIB);
  });

  it("halves after a failure, within its bounds", () => {
    const batch = new BatchSize(resolveConfig({}));
    batch.cut(10);
    batch.shrink();
    assertEquals(batch.bytes, 32 * KIB);
    batch.acknowledged(10);
    assertEquals(batch.bytes, 32 * KIB);
    for (let i = 0; i < 9; i++) batch.shrink();
    assertEquals(batch.bytes, 4 * KIB);
    const small = new BatchSize(resolveConfig({ maxAppendBytes: 100 }));
    small.shrink();
    assertEquals(small.bytes, 100);
  });

  it("is constant without adaptiveFlow", () => {
    const batch = new BatchSize(
      resolveConfig({ [PROFILE]: { adaptiveFlow: false } }),
    );
    batch.shrink();
    batch.cut(1);
    batch.acknowledged(1);
    assertEquals(batch.bytes, 1_024 * KIB);
  });
});

describe("a leader's flow control", () => {
  it("starts with small appends and doubles their size while the follower accepts them", () => {
    const [cluster, time] = lagging(1_500);
    const sent: Message[] = [];
    cluster.drop = (m) => {
      sent.push(m);
      return false;
    };
    time.pass(2);
    const sizes = appendSizes(sent, 3).map((size) => size / KIB);
    assert((sizes[0] ?? 0) <= 64, `the first append had ${sizes[0]} KiB`);
    assert(sizes.some((size) => size > 500), `the appends had ${sizes} KiB`);
    sizes.reduce((largest, size) => {
      assert(
        size <= 2 * largest,
        `an append of ${size} KiB followed one of ${largest} KiB`,
      );
      return Math.max(largest, size);
    }, 64);
    assertEquals(progressOf(cluster, 3).matchIndex, 1_501);
  });

  it("halves the size of appends when messages are lost or rejected", () => {
    const [cluster, time] = lagging(1_500);
    cluster.drop = () => false;
    time.pass(2);
    const grown = progressOf(cluster, 3).batchBytes;
    assertEquals(grown, 1_024 * KIB);
    cluster.node(1).reportUnreachable(3);
    assertEquals(progressOf(cluster, 3).batchBytes, grown / 2);
    cluster.node(1).reportUnreachable(3);
    assertEquals(progressOf(cluster, 3).batchBytes, grown / 2);
    const divergent = new FakeHostCluster(3, {
      logs: { 1: log(1, 1, 1, 2, 2), 3: log(1, 1) },
    });
    divergent.elect(1);
    assertEquals(progressOf(divergent, 3).batchBytes, 32 * KIB);
    assertEquals(progressOf(divergent, 2).batchBytes, 32 * KIB);
  });

  it("does not resend its log when an append of its previous term arrives late", () => {
    const { cluster, sent } = sendingLargeEntry("replicate");
    for (const [from, to] of [[1, 2], [2, 1]] as const) {
      cluster.node(from).transferLeadership(to);
      cluster.settle();
    }
    assertEquals(leaders(cluster), [1]);
    const [late] = sent.splice(0);
    assert(late !== undefined);
    cluster.node(3).step(late);
    cluster.settle();
    assertEquals(progressOf(cluster, 3).state, "probe");
    assertEquals(appendSizes(sent, 3), []);
  });

  it("sends a large entry once, however long it is in transit", () => {
    for (const state of ["probe", "replicate"]) {
      const { cluster, time, sent } = sendingLargeEntry(state);
      const arrived: Message[] = [];
      for (let round = 0; round < 3; round++) {
        time.pass(100);
        for (const message of sent.splice(0)) {
          arrived.push(message);
          cluster.node(3).step(message);
        }
      }
      assertEquals(appendSizes(arrived, 3).length, 1, `sent in ${state}`);
      assertEquals(progressOf(cluster, 3).matchIndex, 2);
    }
  });

  it("keeps a large entry in flight while its follower is silent", () => {
    const { cluster, time } = sendingLargeEntry("replicate");
    cluster.drop = (m) => m.to === 3 || m.from === 3;
    time.pass(40);
    assertEquals(progressOf(cluster, 3).inflightCount, 1);
  });

  it("sends each entry once even if the connection's queue fills up", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const time = new Timeline(cluster);
    const queue: Message[] = [];
    const queued: number[] = [];
    cluster.drop = (m) => {
      if (m.type !== "appendEntries" || m.to !== 3) return false;
      if (queue.length < 4) {
        queue.push(m);
        queued.push(...m.entries.map((entry) => entry.index));
      } else cluster.node(1).reportUnsent(m);
      return true;
    };
    for (let i = 0; i < 20; i++) {
      cluster.node(1).propose([new Uint8Array(64 * KIB)]);
      time.pass(1);
    }
    // The connection delivers one append in two ticks.
    for (let i = 0; i < 60; i++) {
      time.pass(2);
      const next = queue.shift();
      if (next !== undefined) cluster.node(3).step(next);
    }
    assertEquals(progressOf(cluster, 3).matchIndex, 21);
    assertEquals(queued, Array.from({ length: 20 }, (_, i) => i + 2));
  });

  it("retransmits a large entry that was lost (H32)", () => {
    for (const state of ["probe", "replicate"]) {
      const { cluster, time } = sendingLargeEntry(state);
      time.pass(3);
      cluster.drop = () => false;
      time.pass(15);
      assertEquals(progressOf(cluster, 3).matchIndex, 2, `lost in ${state}`);
    }
  });

  it("retransmits a lost entry promptly, even if many writes follow (H32)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const time = new Timeline(cluster);
    const write = () => {
      cluster.node(1).propose([new Uint8Array(512 * KIB - 32)]);
      cluster.settle();
      time.pass(1);
    };
    cluster.drop = (m) => m.type === "appendEntries" && m.to === 3;
    write();
    cluster.drop = () => false;
    for (let i = 0; i < 5; i++) write();
    assertEquals(progressOf(cluster, 3).matchIndex, 7);
  });

  it("retransmits a lost probe as soon as the follower responds (H32)", () => {
    const { cluster, time } = sendingLargeEntry("probe");
    cluster.node(1).reportUnreachable(3);
    cluster.drop = () => false;
    time.pass(2);
    assertEquals(progressOf(cluster, 3).matchIndex, 2);
  });

  it("sends a silent follower only heartbeats and one probe (H36)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const time = new Timeline(cluster);
    const before = progressOf(cluster, 3).batchBytes;
    const sent: Message[] = [];
    cluster.drop = (m) => {
      if (m.to === 3) sent.push(m);
      return m.to === 3 || m.from === 3;
    };
    // The leader notices after a full quorum check period that member 3 is
    // silent.
    time.pass(20);
    assertEquals(progressOf(cluster, 3).state, "probe");
    assertEquals(progressOf(cluster, 3).batchBytes, before / 2);
    sent.length = 0;
    for (let i = 0; i < 30; i++) {
      cluster.node(1).propose([bytes("a")]);
      time.pass(1);
    }
    assertEquals(appendSizes(sent, 3).length, 1);
    assertEquals(progressOf(cluster, 3).inflightCount, 0);
    cluster.drop = () => false;
    time.pass(3);
    assertEquals(progressOf(cluster, 3).matchIndex, 31);
  });
});

describe("a follower that lost its log (H80)", () => {
  /**
   * Creates a group in which member 3 acknowledged two entries and then lost
   * its disk.
   */
  function wiped(): [FakeHostCluster, Timeline] {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    cluster.member(3).disk.entries = [];
    cluster.member(3).disk.hardState = { term: 0, vote: null, commit: 0 };
    cluster.member(3).restart();
    return [cluster, new Timeline(cluster)];
  }

  it("is reported in the status, and gets at most one append per heartbeat", () => {
    const [cluster, time] = wiped();
    const appends: Message[] = [];
    cluster.drop = (m) => {
      if (m.type === "appendEntries" && m.to === 3) appends.push(m);
      return false;
    };
    cluster.node(1).propose([bytes("b")]);
    cluster.settle();
    time.pass(20);
    assertEquals(progressOf(cluster, 3).lostLog, true);
    assertEquals(progressOf(cluster, 2).lostLog, false);
    assert(appends.length < 25, `${appends.length} appends were sent`);
    assertEquals(cluster.node(3).lastIndex, 0);
  });

  it("does not count towards a commit, even for entries that it had acknowledged earlier (H27)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.member(1).slowDisk = true;
    cluster.drop = (m) => m.to === 2 || m.from === 3;
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    // Member 3 acknowledges the entry. The leader cannot commit it yet, because
    // the entry is not durable on the leader's disk.
    cluster.drop = (m) => m.to === 2;
    cluster.node(3).step({
      type: "appendEntries",
      from: 1,
      to: 3,
      term: 1,
      prevLogIndex: 2,
      prevLogTerm: 1,
      commitIndex: 1,
      entries: [],
    });
    cluster.settle();
    assertEquals(progressOf(cluster, 3).matchIndex, 2);
    assertEquals(cluster.node(1).commitIndex, 1);
    cluster.member(3).disk.entries = [];
    cluster.member(3).disk.hardState = { term: 0, vote: null, commit: 0 };
    cluster.member(3).restart();
    cluster.node(1).propose([bytes("b")]);
    new Timeline(cluster).pass(5);
    assertEquals(progressOf(cluster, 3).lostLog, true);
    // Now the entry is durable on the leader, but on no other member.
    cluster.member(1).slowDisk = false;
    cluster.flush(1);
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 1);
    cluster.drop = () => false;
    new Timeline(cluster).pass(2);
    assertEquals(cluster.node(1).commitIndex, 3);
  });

  it("is not confused with a follower whose rejection arrives late (H26)", () => {
    const cluster = new FakeHostCluster(3, {
      logs: { 1: log(1, 1, 1), 2: log(1, 1, 1) },
    });
    cluster.elect(1);
    const refusal: Message = {
      type: "appendEntriesResponse",
      from: 3,
      to: 1,
      term: 2,
      reject: true,
      index: 4,
      hintIndex: 0,
      hintTerm: 0,
    };
    cluster.node(1).reportUnreachable(3);
    cluster.node(1).step(refusal);
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    new Timeline(cluster).pass(1);
    assertEquals(progressOf(cluster, 3).lostLog, false);
    assertEquals(cluster.node(3).lastIndex, 5);
  });
});
