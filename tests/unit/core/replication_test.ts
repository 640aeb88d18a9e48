import { describe, it } from "node:test";
import { assert, assertEquals, assertExists, assertThrows } from "@std/assert";
import type { Load } from "../../../src/core/mod.ts";
import {
  bytes,
  commands,
  FakeHostCluster,
  log,
} from "../../support/core/cluster.ts";

describe("replication", () => {
  it("commits a proposal as soon as a majority has stored it (§3.5)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    assertEquals(cluster.node(1).role, "leader");
    const outcome = cluster.node(1).propose([bytes("a"), bytes("b")]);
    assertEquals(outcome, { type: "appended", term: 1, index: 2 });
    cluster.settle();
    for (const id of [1, 2, 3]) {
      assertEquals(commands(cluster.member(id).applied), ["a", "b"]);
      assertEquals(cluster.node(id).commitIndex, 3);
    }
  });

  it("refuses a proposal without commands, on the leader and on a follower", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    for (const id of [1, 2]) {
      assertThrows(() => cluster.node(id).propose([]), RangeError, "empty");
      assert(!cluster.node(id).hasReady());
    }
  });

  it("counts the leader's own copy of an entry only after the leader's flush (H41)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.member(1).slowDisk = true;
    cluster.drop = (message) => message.to === 3;
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 1);
    assertEquals(cluster.member(2).disk.entries.length, 2);
    cluster.flush(1);
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 2);
  });

  it("sends an acknowledgement only after the follower's flush (H01, H45)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.member(2).slowDisk = true;
    cluster.drop = (message) => message.to === 3;
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 1);
    cluster.flush(2);
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 2);
  });

  it("replaces a conflicting suffix after at most two rejections", () => {
    const stale = log(1, ...new Array(40).fill(2));
    const good = log(1, ...new Array(60).fill(3));
    const cluster = new FakeHostCluster(3, {
      logs: { 1: good, 2: stale, 3: good },
      terms: { 1: 3, 2: 3, 3: 3 },
    });
    let rejections = 0;
    cluster.drop = (message) => {
      if (message.type === "appendEntriesResponse" && message.reject) {
        rejections++;
      }
      return false;
    };
    cluster.elect(1);
    assertEquals(
      cluster.member(2).disk.entries,
      cluster.member(1).disk.entries,
    );
    assert(rejections <= 2, `${rejections} rejections`);
  });

  it("does not truncate the log when a delayed append with fewer entries arrives (H23)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.node(1).propose([bytes("a")]);
    cluster.process(1);
    const early = cluster.network.filter((m) =>
      m.to === 2 && m.type === "appendEntries"
    );
    cluster.settle();
    cluster.node(1).propose([bytes("b"), bytes("c")]);
    cluster.process(1);
    // The follower has the new entries, but they are not committed yet.
    cluster.deliver(({ to, type }) => to === 2 && type === "appendEntries");
    cluster.process(2);
    const before = [...cluster.member(2).disk.entries];
    assertEquals(before.length, 4);
    assertEquals(cluster.node(2).commitIndex, 2);
    for (const message of early) cluster.node(2).step(message);
    cluster.process(2);
    assertEquals(cluster.member(2).disk.entries, before);
    assertEquals(cluster.node(2).lastIndex, 4);
  });

  it("acknowledges its log only up to the last entry that the append has verified (H24)", () => {
    const cluster = new FakeHostCluster(3, { logs: { 2: log(1, 1, 1) } });
    const follower = cluster.node(2);
    follower.step({
      type: "appendEntries",
      from: 1,
      to: 2,
      term: 2,
      prevLogIndex: 1,
      prevLogTerm: 1,
      commitIndex: 3,
      entries: [],
    });
    cluster.process(2);
    const response = cluster.network.at(-1);
    assertEquals(response?.type, "appendEntriesResponse");
    assertEquals(
      response?.type === "appendEntriesResponse" && response.index,
      1,
    );
    assertEquals(follower.commitIndex, 1);
  });

  it("does not commit an entry of an earlier term just because a majority has it (figure 8, H21, §3.6.2)", () => {
    const cluster = new FakeHostCluster(5, {
      logs: {
        1: log(1, 2),
        2: log(1, 2),
        3: log(1),
        4: log(1),
        5: log(1, 3),
      },
      terms: { 1: 3, 2: 3, 3: 3, 4: 3, 5: 3 },
      config: { preVote: false },
    });
    // The empty entry of term 4 reaches no other member. Entry 2 of term 2
    // reaches members 2 and 3, so three of five members have it.
    cluster.drop = ({ type }) => type === "appendEntries";
    cluster.elect(1);
    assertEquals(cluster.node(1).role, "leader");
    for (const to of [2, 3]) {
      cluster.node(to).step({
        type: "appendEntries",
        from: 1,
        to,
        term: 4,
        prevLogIndex: 1,
        prevLogTerm: 1,
        commitIndex: 0,
        entries: log(1, 2).slice(1),
      });
      cluster.process(to);
    }
    cluster.drop = () => false;
    cluster.deliver((message) => message.type === "appendEntriesResponse");
    assertEquals(cluster.node(1).commitIndex, 0);
    cluster.settle();
    cluster.tick(1, 1);
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 3);
  });

  it("does not treat new entries as durable when an older write of the same indexes completes (H38)", () => {
    const cluster = new FakeHostCluster(3);
    const follower = cluster.member(2);
    follower.slowDisk = true;
    const append = (term: number, entryTerm: number, count: number) => {
      follower.node.step({
        type: "appendEntries",
        from: entryTerm,
        to: 2,
        term,
        prevLogIndex: 0,
        prevLogTerm: 0,
        commitIndex: 0,
        entries: log(...new Array(count).fill(entryTerm)),
      });
      const ready = follower.node.ready();
      follower.node.check();
      return ready;
    };
    const first = append(1, 1, 3);
    const second = append(3, 3, 2);
    // Append the entries of term 1 again while the first write is pending.
    const third = append(4, 1, 3);
    follower.node.persisted(first.number);
    assertEquals(follower.node.stableIndex, 0);
    follower.node.persisted(second.number);
    assertEquals(follower.node.stableIndex, 0);
    follower.node.persisted(third.number);
    assertEquals(follower.node.stableIndex, 3);
  });

  it("pauses when the window is full, and continues after a response to a heartbeat (H32)", () => {
    const cluster = new FakeHostCluster(3, { config: { maxInflightCount: 2 } });
    cluster.elect(1);
    cluster.drop = (message) => message.to === 2;
    for (const name of ["a", "b", "c", "d"]) {
      cluster.node(1).propose([bytes(name)]);
      cluster.settle();
    }
    const stuck = cluster.node(1).status().progress.find((p) => p.id === 2);
    assertEquals(stuck?.inflightCount, 2);
    assertEquals(stuck?.paused, true);
    cluster.drop = () => false;
    for (let i = 0; i < 3; i++) {
      cluster.tick(1, 1);
      cluster.settle();
    }
    assertEquals(commands(cluster.member(2).applied), ["a", "b", "c", "d"]);
  });

  it("accepts one proposal larger than maxUncommittedBytes if nothing is uncommitted", () => {
    const cluster = new FakeHostCluster(3, {
      config: { maxUncommittedBytes: 10 },
    });
    cluster.elect(1);
    const command = bytes("more than ten bytes");
    assertEquals(cluster.node(1).propose([command]).type, "appended");
  });

  it("discards entries that storage returns after their range was compacted (H29, H60)", () => {
    const cluster = new FakeHostCluster(3, { config: { maxTailBytes: 0 } });
    cluster.elect(1);
    cluster.drop = ({ to }) => to === 3;
    for (const name of ["a", "b", "c"]) cluster.node(1).propose([bytes(name)]);
    cluster.settle();
    const leader = cluster.member(1);
    const loads: Load[] = [];
    leader.load = (load) => void loads.push(load);
    cluster.drop = () => false;
    for (let i = 0; i < 3 && loads.length === 0; i++) {
      cluster.tick(1, 1);
      cluster.settle();
    }
    const [load] = loads;
    assertExists(load);
    const { conf } = leader.node;
    const through = load.from;
    leader.node.compact({ index: through, term: 1, conf }, through);
    const entries = leader.disk.entries.slice(load.from - 1, load.through);
    leader.node.entriesLoaded(load, entries);
    const sent = leader.node.ready().messages;
    assert(sent.every((m) => m.type !== "appendEntries" || m.to !== 3));
  });

  it("falls back to the snapshot if an entry that a follower needs is unreadable (H42)", () => {
    const cluster = new FakeHostCluster(3, { config: { maxTailBytes: 0 } });
    cluster.elect(1);
    cluster.drop = ({ to }) => to === 3;
    for (const name of ["a", "b", "c"]) cluster.node(1).propose([bytes(name)]);
    cluster.settle();
    const leader = cluster.member(1);
    const { appliedIndex: index, conf } = leader.node;
    // The log keeps the entries for slow followers.
    leader.node.compact({ index, term: 1, conf }, 0);
    leader.load = (load) => leader.node.loadFailed(load);
    const sent: string[] = [];
    cluster.drop = ({ to, type }) => {
      if (to === 3) sent.push(type);
      return type === "installSnapshot";
    };
    for (let i = 0; i < 3; i++) {
      cluster.tick(1, 1);
      cluster.settle();
    }
    assertEquals(leader.node.role, "leader");
    assert(sent.includes("installSnapshot"), sent.join());
  });

  it("refuses proposals beyond the uncommitted limit until entries are committed (H35)", () => {
    const cluster = new FakeHostCluster(3, {
      config: { maxUncommittedBytes: 10 },
    });
    cluster.elect(1);
    cluster.drop = (message) => message.from === 1;
    assertEquals(cluster.node(1).propose([bytes("12345678")]).type, "appended");
    assertEquals(cluster.node(1).propose([bytes("abc")]), {
      type: "dropped",
      reason: "uncommittedLimit",
    });
    cluster.process(1);
    cluster.drop = () => false;
    for (let i = 0; i < 3; i++) {
      cluster.tick(1, 1);
      cluster.settle();
    }
    assertEquals(cluster.node(1).status().uncommittedBytes, 0);
    assertEquals(cluster.node(1).propose([bytes("abc")]).type, "appended");
  });

  it("reads old entries from storage for a follower that lags", () => {
    const cluster = new FakeHostCluster(3, {
      config: { maxTailBytes: 0, maxAppendBytes: 100 },
    });
    cluster.elect(1);
    cluster.drop = (message) => message.to === 3;
    for (let i = 0; i < 20; i++) {
      cluster.node(1).propose([bytes(`${i}`)]);
      cluster.settle();
    }
    assertEquals(cluster.node(1).commitIndex, 21);
    cluster.drop = () => false;
    for (let i = 0; i < 3; i++) {
      cluster.tick(1, 1);
      cluster.settle();
    }
    assertEquals(cluster.member(3).disk.entries.length, 21);
    assertEquals(
      cluster.member(3).disk.entries,
      cluster.member(1).disk.entries,
    );
  });

  it("applies all committed entries again after a restart, including those in storage", () => {
    const cluster = new FakeHostCluster(3, { tailEntries: 1 });
    cluster.elect(1);
    for (const name of ["a", "b", "c"]) cluster.node(1).propose([bytes(name)]);
    cluster.settle();
    cluster.member(2).restart();
    cluster.settle();
    assertEquals(commands(cluster.member(2).applied), ["a", "b", "c"]);
  });

  it("tells a follower the index of the proposal that it forwarded", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    assertEquals(cluster.node(2).propose([bytes("a")], 7), {
      type: "forwarded",
      to: 1,
    });
    cluster.settle();
    assertEquals(cluster.node(2).takeForwardResponses(), [
      { requestId: 7, outcome: { type: "appended", term: 1, index: 2 } },
    ]);
    assertEquals(cluster.node(2).takeForwardResponses(), []);
    assertEquals(commands(cluster.member(2).applied), ["a"]);
  });

  it("refuses a proposal if there is no leader", () => {
    const cluster = new FakeHostCluster(3);
    assertEquals(cluster.node(1).propose([bytes("a")]), {
      type: "dropped",
      reason: "noLeader",
    });
    assertEquals(cluster.node(1).lastIndex, 0);

    // The member does not keep the proposal for the next leader either.
    cluster.elect(2);
    cluster.node(1).propose([bytes("b")]);
    cluster.settle();
    assertEquals(commands(cluster.member(1).applied), ["b"]);
  });

  it("tells all followers the commit index without further writes (H31)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.node(1).propose([bytes("a")]);
    cluster.process(1);
    cluster.deliver();
    cluster.drop = (message) =>
      message.from === 1 && message.type === "appendEntries";
    cluster.settle();
    cluster.drop = () => false;
    assertEquals(cluster.node(3).commitIndex, 1);
    cluster.tick(1, 1);
    cluster.settle();
    assertEquals(cluster.node(3).commitIndex, 2);
  });
});
