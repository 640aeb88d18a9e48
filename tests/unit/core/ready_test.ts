import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Ready } from "../../../src/core/mod.ts";
import {
  bytes,
  commands,
  FakeHostCluster,
  log,
} from "../../support/core/cluster.ts";

describe("the Ready after a vote that does not change the term (H59)", () => {
  function readyAfterVote(): Ready {
    const cluster = new FakeHostCluster(3, {
      logs: { 1: log(1) },
      terms: { 1: 3 },
    });
    cluster.node(1).step({
      type: "requestVote",
      from: 2,
      to: 1,
      term: 3,
      lastLogIndex: 1,
      lastLogTerm: 1,
      transfer: false,
    });
    return cluster.node(1).ready();
  }

  it("contains the vote", () => {
    assertEquals(readyAfterVote().hardState?.vote, 2);
  });

  it("must be flushed", () => {
    assertEquals(readyAfterVote().mustSync, true);
  });
});

describe("a leader with two writes in progress", () => {
  it("commits only the entries of the write that is durable (H39, H41)", () => {
    const cluster = new FakeHostCluster(1);
    cluster.elect(1);
    const leader = cluster.node(1);
    leader.propose([bytes("first")]);
    const first = leader.ready();
    leader.propose([bytes("second")]);
    const second = leader.ready();
    leader.persisted(first.number);
    assertEquals(leader.commitIndex, 2);
    leader.persisted(second.number);
    assertEquals(leader.commitIndex, 3);
  });
});

describe("committed entries that do not fit into one Ready", () => {
  it("are each handed out once, in order (H37)", () => {
    const cluster = new FakeHostCluster(1, {
      config: { maxCommittedBytes: 1 },
    });
    cluster.elect(1);
    const texts = ["a", "b", "c", "d"];
    cluster.node(1).propose(texts.map(bytes));
    cluster.settle();
    assertEquals(commands(cluster.member(1).applied), texts);
  });
});
