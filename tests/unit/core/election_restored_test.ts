import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { EMPTY_CONF, type Entry, RawNode } from "../../../src/core/mod.ts";

/** The backup ends at index 5, and the skip entry follows it. */
const CONF = { ...EMPTY_CONF, voters: [1, 2, 3], restoredThrough: 6 };

/** Asks a member that was restored in term 100, and has these entries after the backup. */
function votesFor(
  terms: number[],
  candidate: { lastLogIndex: number; lastLogTerm: number },
): boolean {
  const tail = terms.map((term, at): Entry => ({
    type: "noop",
    term,
    index: 6 + at,
  }));
  const node = new RawNode({
    id: 3,
    random: () => 0.5,
    restored: {
      hardState: { term: Math.max(...terms), vote: null, commit: 5 },
      snapshot: { index: 5, term: 1, conf: CONF },
      firstIndex: 6,
      lastIndex: 5 + tail.length,
      prevTerm: 1,
      termRuns: tail.map(({ index, term }) => ({ firstIndex: index, term })),
      tail,
      appliedIndex: 5,
    },
  });
  node.step({
    type: "requestPreVote",
    from: 2,
    to: 3,
    term: 999,
    ...candidate,
  });
  const { messages, messagesAfterPersist } = node.ready();
  const [response] = [...messages, ...messagesAfterPersist];
  assert(response?.type === "requestPreVoteResponse");
  return !response.reject;
}

describe("members that were restored at different times", () => {
  it("elect the one that was restored last", () => {
    const votes = [99, 100, 200].map((lastLogTerm) =>
      votesFor([100], { lastLogIndex: 6, lastLogTerm })
    );
    assertEquals(votes, [false, true, true]);
  });

  it("do not elect one that was restored after the group had a leader", () => {
    assert(!votesFor([100, 101], { lastLogIndex: 6, lastLogTerm: 200 }));
    assert(votesFor([100, 101], { lastLogIndex: 7, lastLogTerm: 101 }));
  });
});
