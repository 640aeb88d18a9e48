/**
 * Symptom: a member led the same term before and after a restart, with
 * different entries at the same index and term (simulator seed 259 of its first
 * campaign).
 *
 * Cause: a candidate requested votes before its own term and vote were durable.
 * The other members elected it. After a crash it did not remember the term,
 * campaigned for it again and got the same votes again (H14).
 *
 * Why no test found it: the tests with slow disks checked the voters, but never
 * the candidate (H01 is about responses).
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  bytes,
  commands,
  FakeHostCluster,
} from "../../support/core/cluster.ts";

describe("a candidate with a slow disk", () => {
  it("requests no votes before its term and vote are durable (§3.8, H01)", () => {
    const cluster = new FakeHostCluster(3, { config: { preVote: false } });
    cluster.member(1).slowDisk = true;
    cluster.node(1).campaign();
    cluster.process(1);
    assertEquals(cluster.network, []);
    cluster.flush(1);
    assertEquals(
      cluster.network.map(({ type, to }) => [type, to]),
      [["requestVote", 2], ["requestVote", 3]],
    );
  });

  it("does not lead the same term before and after a crash", () => {
    const cluster = new FakeHostCluster(3, { config: { preVote: false } });
    const candidate = cluster.member(1);
    candidate.slowDisk = true;
    cluster.node(1).campaign();
    cluster.settle();
    cluster.node(1).propose([bytes("first life")]);
    cluster.drop = ({ to }) => to === 3;
    cluster.settle();
    cluster.network = [];
    candidate.restart();
    candidate.slowDisk = false;
    cluster.drop = ({ from, to }) => from === 2 || to === 2;
    cluster.elect(1);
    cluster.node(1).propose([bytes("second life")]);
    cluster.settle();
    cluster.drop = () => false;
    cluster.tick(1, 1);
    cluster.settle();
    for (const id of [1, 2, 3]) {
      const applied = commands(cluster.member(id).applied);
      assertEquals(applied, ["second life"]);
    }
  });
});
