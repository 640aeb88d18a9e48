import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Entry, MemberId, Message } from "../../../../src/core/mod.ts";
import { withoutPayload } from "../../../../src/core/witness_filter.ts";
import {
  bytes,
  type ClusterOptions,
  commands,
  FakeHostCluster,
  log,
} from "../../../support/core/cluster.ts";
import { leaders, Timeline } from "../timeline.ts";
import { PROFILE } from "../../../../src/core/profile.ts";

const WITNESS = 3;

/** Creates a group of two data members and a witness, led by member 1. */
function led(options: ClusterOptions = {}): {
  cluster: FakeHostCluster;
  time: Timeline;
} {
  const cluster = new FakeHostCluster(3, {
    ...options,
    conf: { witnesses: [WITNESS], ...options.conf },
  });
  const time = new Timeline(cluster);
  cluster.elect(1);
  time.pass(2);
  return { cluster, time };
}

function write(cluster: FakeHostCluster, text: string, at: MemberId = 1): void {
  cluster.node(at).propose([bytes(text)]);
  cluster.settle();
}

function typesOn(cluster: FakeHostCluster, id: MemberId): string[] {
  return cluster.member(id).disk.entries.map(({ type }) => type);
}

function sever(...ids: readonly MemberId[]): (message: Message) => boolean {
  return ({ from, to }) => ids.includes(from) || ids.includes(to);
}

describe("a witness (§11.7.2)", () => {
  it("stores all entries, but no payloads of commands", () => {
    const { cluster } = led();
    write(cluster, "a");
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 4 }],
    });
    cluster.settle();
    write(cluster, "b");
    const kept = ["noop", "omitted", "confChange", "omitted"];
    assertEquals(typesOn(cluster, WITNESS), kept);
    assertEquals(commands(cluster.member(2).applied), ["a", "b"]);
    assertEquals(cluster.node(WITNESS).conf.learners, [4]);
    assertEquals(cluster.node(WITNESS).commitIndex, 4);
  });

  it("drops payloads that it receives", () => {
    const { cluster } = led();
    cluster.node(WITNESS).step({
      type: "appendEntries",
      from: 1,
      to: WITNESS,
      term: 1,
      prevLogIndex: 1,
      prevLogTerm: 1,
      commitIndex: 1,
      entries: log(1, 1).slice(1),
    });
    cluster.process(WITNESS);
    assertEquals(typesOn(cluster, WITNESS), ["noop", "omitted"]);
  });

  it("receives no payloads even if the leader reads the entries from storage", () => {
    const { cluster, time } = led({
      config: { maxTailBytes: 0 },
      tailEntries: 0,
    });
    cluster.drop = sever(WITNESS);
    for (const text of ["a", "b", "c"]) write(cluster, text);
    time.pass(3);
    const sent: Entry[] = [];
    cluster.drop = (message) => {
      if (message.to === WITNESS && message.type === "appendEntries") {
        sent.push(...message.entries);
      }
      return false;
    };
    time.pass(4);
    assertEquals(cluster.node(WITNESS).lastIndex, 4);
    assert(sent.length >= 3);
    assertEquals(sent.filter(({ type }) => type === "command"), []);
  });

  it("does not campaign, become the target of a transfer, or read (H89)", () => {
    const { cluster, time } = led();
    assertEquals(cluster.node(1).transferLeadership(WITNESS), "refused");
    assertEquals(cluster.node(WITNESS).readIndex(7), "dropped");
    cluster.node(WITNESS).step({
      type: "timeoutNow",
      from: 1,
      to: WITNESS,
      term: 1,
    });
    cluster.node(WITNESS).campaign();
    assertEquals(cluster.node(WITNESS).role, "follower");
    cluster.drop = sever(1, 2);
    time.pass(100);
    assertEquals(cluster.node(WITNESS).role, "follower");
    assertEquals(cluster.node(WITNESS).term, 1);
  });

  it("gets no response to a read, even if it does not know that it is a witness", () => {
    const { cluster } = led();
    cluster.node(1).step({
      type: "readIndex",
      from: WITNESS,
      to: 1,
      term: 0,
      context: 1,
    });
    cluster.settle();
    assertEquals(cluster.member(WITNESS).readStates, []);
  });

  it("votes, so two data members and a witness tolerate one failure", () => {
    for (const dead of [1, 2]) {
      const { cluster, time } = led();
      write(cluster, "a");
      cluster.drop = sever(dead);
      const other = 3 - dead;
      time.until(() => cluster.node(other).role === "leader", 90);
      // The leader stops waiting for the failed member after some time.
      cluster.node(other).propose([bytes("b")]);
      time.pass(12);
      assertEquals(commands(cluster.member(other).applied), ["a", "b"]);
    }
  });
});

describe("a commit in a group with witnesses", () => {
  it("waits for a data voter that keeps up, but not for the witness", () => {
    const { cluster } = led();
    cluster.drop = ({ from, type }) =>
      from === 2 && type === "appendEntriesResponse";
    write(cluster, "a");
    // Members 1 and 3 are a quorum. But the leader also waits for member 2,
    // which is alive and may have to lead without member 1.
    assertEquals(cluster.node(1).commitIndex, 1);
    cluster.drop = sever(WITNESS);
    new Timeline(cluster).pass(1);
    assertEquals(cluster.node(1).commitIndex, 2);
  });

  it("does not wait for a data voter that has lagged for an election timeout", () => {
    for (const checkQuorum of [true, false]) {
      const { cluster, time } = led({ config: { checkQuorum } });
      // Member 2 responds to heartbeats but accepts no entries.
      cluster.drop = ({ from, type }) =>
        from === 2 && type === "appendEntriesResponse";
      write(cluster, "a");
      const ticks = time.until(() => cluster.node(1).commitIndex === 2, 12);
      assert(ticks >= 8, `waited ${ticks} ticks`);
      // The leader also commits later entries without waiting for member 2,
      // until member 2 accepts entries again.
      write(cluster, "b");
      time.pass(1);
      assertEquals(cluster.node(1).commitIndex, 3);
    }
  });

  it("does not wait for a returning data voter to catch up", () => {
    const { cluster, time } = led({
      config: {
        maxAppendBytes: 1,
        maxInflightCount: 1,
        [PROFILE]: { adaptiveFlow: false },
      },
    });
    cluster.drop = sever(2);
    cluster.node(1).reportUnreachable(2);
    for (let i = 0; i < 100; i++) write(cluster, "a");
    time.pass(12);
    // Member 2 returns, but acknowledges only one entry per tick.
    let hasResponded = false;
    cluster.drop = ({ from, type }) => {
      if (from !== 2 || type !== "appendEntriesResponse") return false;
      const isLost = hasResponded;
      hasResponded = true;
      return isLost;
    };
    for (let i = 0; i < 30; i++) {
      hasResponded = false;
      time.pass(1);
      write(cluster, "b");
      const { commitIndex, lastIndex } = cluster.node(1);
      assertEquals(commitIndex, lastIndex);
    }
    const [, returned] = cluster.node(1).status().progress;
    assertEquals(returned?.state, "replicate");
  });

  it("does not wait for a data voter that was reported as unreachable", () => {
    const { cluster, time } = led();
    cluster.drop = sever(2);
    write(cluster, "a");
    cluster.node(1).reportUnreachable(2);
    time.pass(1);
    assertEquals(cluster.node(1).commitIndex, 2);
  });

  it("waits for a data voter that has become reachable again, even if the witness has more entries", () => {
    const { cluster, time } = led({
      config: { maxAppendBytes: 1, [PROFILE]: { adaptiveFlow: false } },
    });
    cluster.drop = (message) =>
      sever(2)(message) ||
      message.from === WITNESS && message.type === "appendEntriesResponse";
    cluster.node(1).reportUnreachable(2);
    for (const text of ["a", "b"]) write(cluster, text);
    time.pass(2);
    assertEquals(cluster.node(WITNESS).lastIndex, 3);
    assertEquals(cluster.node(1).commitIndex, 1);
    // Member 2 is back. Its acknowledgement of the second entry gets lost.
    cluster.drop = (message) =>
      message.type === "appendEntriesResponse" &&
      (message.from === WITNESS || message.index > 2);
    time.pass(1);
    cluster.node(1).step({
      type: "appendEntriesResponse",
      from: WITNESS,
      to: 1,
      term: 1,
      reject: false,
      index: 3,
      hintIndex: 0,
      hintTerm: 0,
    });
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 2);
    // The leader commits the second entry after some time, although member 2
    // has not acknowledged it.
    const ticks = time.until(() => cluster.node(1).commitIndex === 3, 12);
    assert(ticks > 5, `waited ${ticks} ticks`);
  });

  it("does not count a witness for entries that no data member has stored", () => {
    const { cluster } = led();
    cluster.drop = sever(2);
    cluster.node(1).reportUnreachable(2);
    cluster.member(1).slowDisk = true;
    write(cluster, "a");
    assertEquals(cluster.node(1).commitIndex, 1);
    // No data member has stored the entry yet, so the witness must not get it.
    // If member 1 then crashed, the log of the witness would be longer than the
    // logs of both data members, and the witness would vote for neither.
    assertEquals(cluster.node(WITNESS).lastIndex, 1);
    cluster.flush(1);
    cluster.settle();
    assertEquals(cluster.node(WITNESS).lastIndex, 2);
    assertEquals(cluster.node(1).commitIndex, 2);
  });

  it("waits for the other data voter, so that this voter can replace a failed leader", () => {
    const { cluster, time } = led();
    // Appends to member 2 are lost, so the leader does not send the entry to
    // the witness either. Then member 1 fails.
    cluster.drop = ({ to, type }) => to === 2 && type === "appendEntries";
    write(cluster, "a");
    assertEquals(cluster.node(WITNESS).lastIndex, 1);
    cluster.drop = sever(1);
    time.until(() => leaders(cluster).includes(2), 90);
  });
});

describe("a data member in a group with witnesses", () => {
  it("ignores an entry without its payload", () => {
    const { cluster } = led();
    const omitted = withoutPayload(log(1, 1)).slice(1);
    cluster.node(2).step({
      type: "appendEntries",
      from: 1,
      to: 2,
      term: 1,
      prevLogIndex: 1,
      prevLogTerm: 1,
      commitIndex: 1,
      entries: omitted,
    });
    assertEquals(cluster.node(2).lastIndex, 1);
    write(cluster, "a");
    assertEquals(commands(cluster.member(2).applied), ["a"]);
  });

  it("loses its vote only through a joint configuration", () => {
    const { cluster } = led({ conf: { voters: [1, 2, 3] } });
    cluster.node(1).proposeConfChange(
      { transition: "simple", steps: [{ type: "remove", id: 2 }] },
      { force: true },
    );
    cluster.settle();
    assertEquals(cluster.node(1).conf.voters, [1, 2, 3]);
    cluster.drop = ({ type }) => type === "removed";
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "remove", id: 2 }],
    });
    cluster.process(1);
    cluster.deliver();
    cluster.deliver();
    assertEquals(cluster.node(1).conf.votersOutgoing, [1, 2, 3]);
    cluster.settle();
    assertEquals(cluster.node(1).conf.voters, [1, 3]);
  });
});

describe("withoutPayload()", () => {
  it("returns the same array if no entry has a payload", () => {
    const entries: Entry[] = [{ type: "noop", term: 1, index: 1 }];
    assert(withoutPayload(entries) === entries);
    assertEquals(withoutPayload(log(3)), [
      { type: "omitted", term: 3, index: 1 },
    ]);
  });
});
