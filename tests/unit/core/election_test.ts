import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Message } from "../../../src/core/mod.ts";
import { bytes, FakeHostCluster, log } from "../../support/core/cluster.ts";

describe("elections", () => {
  it("a follower campaigns after electionTicks to 2 * electionTicks - 1 ticks (H16)", () => {
    for (const id of [1, 2, 3]) {
      const cluster = new FakeHostCluster(3);
      cluster.tick(id, 9);
      assertEquals(cluster.network, []);
      cluster.tick(id, 10);
      assert(cluster.network.some((m) => m.type === "requestPreVote"));
    }
  });

  it("a sole voter leads after its first tick", () => {
    const cluster = new FakeHostCluster(1);
    cluster.tick(1, 1);
    cluster.settle();
    assertEquals([cluster.node(1).role, cluster.node(1).term], ["leader", 1]);
  });

  it("a pre-vote raises no member's term, not even the candidate's (§9.6)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.drop = (message) => message.type !== "requestPreVote";
    cluster.node(1).campaign();
    cluster.settle();
    assertEquals([1, 2, 3].map((id) => cluster.node(id).term), [0, 0, 0]);
    assertEquals(cluster.node(1).role, "preCandidate");
  });

  it("a member that was isolated for a long time causes no election when it returns (H09)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.drop = (m) => m.from === 3 || m.to === 3;
    for (let i = 0; i < 200; i++) {
      cluster.tick(3, 1);
      cluster.tick(1, 1);
      cluster.settle();
    }
    cluster.drop = () => false;
    for (let i = 0; i < 40; i++) {
      cluster.tick(3, 1);
      cluster.tick(1, 1);
      cluster.settle();
    }
    assertEquals(cluster.node(1).role, "leader");
    assertEquals(cluster.node(3).term, 1);
    assertEquals(cluster.node(3).leader, 1);
  });

  it("a corrupt or forged message cannot exhaust the range of terms", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const term = Number.MAX_SAFE_INTEGER;
    const head = { from: 2, to: 1, term };
    const last = { lastLogIndex: 9, lastLogTerm: 1 };
    const messages: readonly Message[] = [
      { ...head, type: "requestVote", ...last, transfer: true },
      { ...head, type: "requestPreVoteResponse", reject: true },
      {
        ...head,
        type: "appendEntriesResponse",
        reject: false,
        index: 1,
        hintIndex: 0,
        hintTerm: 0,
      },
    ];
    for (const message of messages) cluster.node(1).step(message);
    assertEquals([cluster.node(1).term, cluster.node(1).role], [1, "leader"]);
    cluster.node(1).transferLeadership(2);
    cluster.settle();
    assertEquals([cluster.node(2).term, cluster.node(2).role], [2, "leader"]);
  });

  it("a member sends a vote only after the vote is durable, and votes for only one candidate per term (H01, H02)", () => {
    const cluster = new FakeHostCluster(3, { config: { preVote: false } });
    cluster.member(3).slowDisk = true;
    cluster.node(1).campaign();
    cluster.process(1);
    cluster.deliver((m) => m.to === 3);
    assertEquals(cluster.network.filter((m) => m.from === 3), []);
    // The member crashes before the flush. Then another candidate asks for its
    // vote.
    cluster.member(3).restart();
    cluster.member(3).slowDisk = false;
    cluster.node(2).campaign();
    cluster.process(2);
    cluster.deliver((m) => m.to === 3);
    const responses = cluster.network.filter((m) => m.from === 3);
    assertEquals(responses.map((m) => [m.to, m.type]), [
      [2, "requestVoteResponse"],
    ]);
    // The member still knows its vote after a restart.
    cluster.member(3).restart();
    cluster.node(1).campaign();
    cluster.network = [];
    cluster.node(3).step({
      type: "requestVote",
      from: 1,
      to: 3,
      term: 1,
      lastLogIndex: 0,
      lastLogTerm: 0,
      transfer: false,
    });
    cluster.process(3);
    assertEquals(
      cluster.network.filter((m) => m.from === 3).map(refused),
      [true],
    );
  });

  it("rejected candidates do not delay a member's own campaign (§3.4)", () => {
    const cluster = new FakeHostCluster(3, { config: { preVote: false } });
    cluster.elect(1);
    cluster.drop = (message) => message.to === 2;
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    const { term } = cluster.node(3);
    let ticks = 0;
    for (; cluster.node(3).role === "follower" && ticks < 100; ticks++) {
      cluster.node(3).step({
        type: "requestVote",
        from: 2,
        to: 3,
        term: term + 1 + ticks,
        lastLogIndex: 1,
        lastLogTerm: term,
        transfer: true,
      });
      cluster.tick(3, 1);
    }
    assertEquals(cluster.node(3).role, "candidate");
    assert(ticks < 20, `The member campaigned after ${ticks} ticks`);
  });

  it("a member grants its vote again to the same candidate in the same term (H14)", () => {
    const cluster = new FakeHostCluster(3, { config: { preVote: false } });
    const ask: Message = {
      type: "requestVote",
      from: 1,
      to: 2,
      term: 1,
      lastLogIndex: 0,
      lastLogTerm: 0,
      transfer: false,
    };
    cluster.node(2).step(ask);
    cluster.node(2).step(ask);
    cluster.node(2).step({ ...ask, from: 3 });
    cluster.process(2);
    assertEquals(cluster.network.map(refused), [false, false, true]);
  });

  it("a member refuses its vote if the candidate's log is less up to date (§3.6.1)", () => {
    const own = log(1, 2, 2);
    for (
      const [lastLogTerm, lastLogIndex, grant] of [
        [2, 3, true],
        [2, 2, false],
        [1, 9, false],
        [3, 1, true],
      ] as const
    ) {
      const cluster = new FakeHostCluster(3, { logs: { 2: own } });
      cluster.node(2).step({
        type: "requestVote",
        from: 1,
        to: 2,
        term: 5,
        lastLogIndex,
        lastLogTerm,
        transfer: false,
      });
      cluster.process(2);
      assertEquals(cluster.network.map(refused), [!grant]);
    }
  });

  it("late pre-vote grants do not count as votes (H03)", () => {
    const cluster = new FakeHostCluster(5);
    cluster.node(1).campaign();
    cluster.settle();
    const node = cluster.node(1);
    assertEquals(node.role, "leader");
    const fresh = new FakeHostCluster(5, { config: { preVote: false } });
    fresh.node(1).campaign();
    fresh.process(1);
    for (const from of [2, 3, 4, 5]) {
      fresh.node(1).step({
        type: "requestPreVoteResponse",
        from,
        to: 1,
        term: 1,
        reject: false,
      });
    }
    assertEquals(fresh.node(1).role, "candidate");
  });

  it("a candidate adopts the term from a refused pre-vote, which prevents a deadlock (H04)", () => {
    const cluster = new FakeHostCluster(3, {
      logs: { 1: log(1, 1, 1), 2: log(1), 3: log(1) },
      terms: { 1: 1, 2: 4, 3: 4 },
    });
    cluster.drop = (message) => message.from === 3 || message.to === 3;
    for (let i = 0; i < 100; i++) {
      cluster.tick(1, 1);
      cluster.tick(2, 1);
      cluster.settle();
    }
    assertEquals(cluster.node(1).role, "leader");
  });

  it("a leader without contact to a quorum steps down", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.drop = (message) => message.to === 1;
    for (let i = 0; i < 20; i++) {
      cluster.tick(1, 1);
      cluster.process(1);
      cluster.network = [];
    }
    assertEquals(cluster.node(1).role, "follower");
    assertEquals(cluster.node(1).leader, null);
  });

  it("a leader that hears only from learners steps down (H30)", () => {
    const conf = { voters: [1, 2, 3], learners: [4, 5] };
    const cluster = new FakeHostCluster(5, { conf });
    cluster.elect(1);
    cluster.drop = ({ from, to }) => to === 1 && from < 4;
    for (let i = 0; i < 25; i++) {
      cluster.tick(1, 1);
      cluster.settle();
    }
    assertEquals(cluster.node(1).role, "follower");
  });

  it("a leader that hears from only one half of a joint configuration steps down (H10, §4.3)", () => {
    const conf = { voters: [1, 2, 3], votersOutgoing: [1, 4, 5] };
    for (const silent of [[2, 3], [4, 5]]) {
      const cluster = new FakeHostCluster(5, { conf });
      cluster.elect(1);
      cluster.drop = ({ from }) => silent.includes(from);
      for (let i = 0; i < 25; i++) {
        cluster.tick(1, 1);
        cluster.settle();
      }
      assertEquals(cluster.node(1).role, "follower");
    }
  });

  it("a candidate steps down as soon as a response has a higher term (H18)", () => {
    const cluster = new FakeHostCluster(5, { config: { preVote: false } });
    cluster.node(1).campaign();
    cluster.process(1);
    const answer = (from: number, term: number, reject: boolean): void => {
      cluster.node(1).step({
        type: "requestVoteResponse",
        from,
        to: 1,
        term,
        reject,
      });
    };
    answer(2, 1, false);
    answer(3, 2, true);
    answer(4, 1, false);
    answer(5, 1, false);
    assertEquals(cluster.node(1).role, "follower");
    assertEquals(cluster.node(1).term, 2);
  });

  it("a candidate with an old term learns the newer term from the first response (§3.3)", () => {
    const cluster = new FakeHostCluster(2, {
      terms: { 1: 3, 2: 9 },
      config: { preVote: false },
    });
    cluster.node(1).campaign();
    cluster.settle();
    assertEquals(cluster.node(1).term, 9);
    assertEquals(cluster.node(1).role, "follower");
  });

  it("duplicated votes count once, and votes of unknown members do not count (H12, H13)", () => {
    const cluster = new FakeHostCluster(5, { config: { preVote: false } });
    cluster.node(1).campaign();
    cluster.process(1);
    const vote = (from: number): string =>
      cluster.node(1).step({
        type: "requestVoteResponse",
        from,
        to: 1,
        term: 1,
        reject: false,
      });
    vote(2);
    vote(2);
    vote(2);
    assertEquals(vote(9), "unknownPeer");
    assertEquals(cluster.node(1).role, "candidate");
    vote(3);
    assertEquals(cluster.node(1).role, "leader");
  });

  it("groups of one and of two members elect a leader and commit (H19)", () => {
    for (const size of [1, 2]) {
      const cluster = new FakeHostCluster(size);
      cluster.elect(1);
      cluster.node(1).propose([bytes("a")]);
      cluster.settle();
      assertEquals(cluster.node(1).commitIndex, 2);
      cluster.member(1).restart();
      cluster.elect(1);
      assertEquals(cluster.node(1).role, "leader");
      assertEquals(cluster.node(1).commitIndex, 3);
    }
  });

  it("two overlapping pre-vote rounds do not depose a leader (H08)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.node(1).campaign();
    cluster.process(1);
    cluster.deliver((m) => m.type === "requestPreVote");
    const grants = cluster.network.filter((m) =>
      m.type === "requestPreVoteResponse"
    );
    cluster.settle();
    assertEquals(cluster.node(1).role, "leader");
    for (const grant of grants) cluster.node(1).step(grant);
    cluster.settle();
    assertEquals(cluster.node(1).role, "leader");
    assertEquals(cluster.node(1).term, 1);
  });
});

describe("leadership transfer", () => {
  it("elects the target without a timeout and loses no write (§3.10)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    cluster.node(1).transferLeadership(3);
    cluster.settle();
    assertEquals(cluster.node(3).role, "leader");
    assertEquals(cluster.node(1).role, "follower");
    assertEquals(cluster.node(3).commitIndex, 3);
  });

  it("blocks proposals, and ends after a timeout if the target is down (H112, H113)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.drop = (message) => message.to === 3;
    cluster.node(1).transferLeadership(3);
    cluster.settle();
    assertEquals(cluster.node(1).propose([bytes("a")]), {
      type: "dropped",
      reason: "transferring",
    });
    for (let i = 0; i < 11; i++) {
      cluster.tick(1, 1);
      cluster.settle();
    }
    assertEquals(cluster.node(1).role, "leader");
    assertEquals(cluster.node(1).propose([bytes("a")]).type, "appended");
  });

  it("ignores a timeoutNow that is not from the current leader (H115)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.node(2).step({ type: "timeoutNow", from: 3, to: 2, term: 1 });
    cluster.settle();
    assertEquals(cluster.node(1).role, "leader");
    assertEquals(cluster.node(2).term, 1);
  });
});

function refused(message: Message): boolean | undefined {
  return message.type === "requestVoteResponse" ? message.reject : undefined;
}
