import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { EMPTY_CONF, type Entry, RawNode } from "../../../src/core/mod.ts";

/** The backup ends at index 5, and the skip entry follows it. */
const CONF = { ...EMPTY_CONF, voters: [1, 2, 3], restoredThrough: 6 };

/** Returns a member that has entries of these terms after the backup. */
function restoredMember(terms: number[]): RawNode {
  const tail = terms.map((term, at): Entry => ({
    type: "noop",
    term,
    index: 6 + at,
  }));
  return new RawNode({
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
}

function votesFor(
  terms: number[],
  candidate: { lastLogIndex: number; lastLogTerm: number },
): boolean {
  const node = restoredMember(terms);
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

  it("see no conflict if a restore drew the term of an election", () => {
    const conflictOf = (own: number[], termStarts: number[]) => {
      const node = restoredMember(own);
      const empty = { commitIndex: 0, round: 0, sentAt: 0 };
      node.step({
        type: "heartbeat",
        from: 2,
        to: 3,
        term: 102,
        ...empty,
        termStarts,
      });
      return node.conflict;
    };
    assertEquals(conflictOf([101], [6, 100, 1, 0, 7, 101, 100, 0]), null);
    assertEquals(conflictOf([100, 101], [6, 101, 1, 0, 7, 102, 101, 0]), null);
    assert(conflictOf([100, 101], [6, 100, 1, 0, 8, 101, 100, 0]) !== null);
  });

  it("do not elect one that was restored after the group had a leader", () => {
    assert(!votesFor([100, 101], { lastLogIndex: 6, lastLogTerm: 200 }));
    assert(votesFor([100, 101], { lastLogIndex: 7, lastLogTerm: 101 }));
  });
});
