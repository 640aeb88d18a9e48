/**
 * Symptom: after a network fault, one member campaigned forever and never
 * rejoined a healthy group (simulator seed 11).
 *
 * Cause: this member had neither pre-vote nor check-quorum, and its term was
 * higher than the term of the others. The others had check-quorum, so they
 * ignored its vote requests while they had a leader. The leader's messages had
 * an older term, and the member did not respond to them. Only members with one
 * of the two options responded to such messages (H06).
 *
 * Why no test found it: in every directed test, all members have the same
 * options.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { FakeHostCluster } from "../../support/core/cluster.ts";

describe("a member without pre-vote and check-quorum", () => {
  for (const type of ["heartbeat", "appendEntries"] as const) {
    it(`responds to ${type} messages of an older term with its own term if it has no leader`, () => {
      const cluster = new FakeHostCluster(3, {
        config: { preVote: false, checkQuorum: false },
        terms: { 3: 7 },
      });
      const header = { from: 1, to: 3, term: 2, commitIndex: 0 };
      cluster.node(3).step(
        type === "heartbeat"
          ? { ...header, type, round: 0, sentAt: 0 }
          : { ...header, type, prevLogIndex: 0, prevLogTerm: 0, entries: [] },
      );
      cluster.process(3);
      assertEquals(
        cluster.network.map(({ to, term }) => [to, term]),
        [[1, 7]],
      );
    });
  }
});
