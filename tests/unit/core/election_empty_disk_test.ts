/**
 * Symptom: the disk of an initial member was replaced with an empty one. The
 * member then helped to elect a candidate without some of the entries that
 * the member had acknowledged before.
 *
 * Cause: the member trusted a leader's commit index to decide that it had all
 * committed entries again. The commit index of a new leader can be far behind
 * the actual one, and so can its snapshot (thesis §6.4).
 *
 * Found by: considering which disk faults the simulator may cause.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  EMPTY_CONF,
  INITIAL_HARD_STATE,
  type Message,
  RawNode,
} from "../../../src/core/mod.ts";
import { log } from "../../support/core/cluster.ts";

const INITIAL_MEMBERS = { ...EMPTY_CONF, voters: [1, 2, 3] };

/** Creates an initial member with an empty disk. */
function initialMember(): RawNode {
  return new RawNode({
    id: 3,
    random: () => 0.5,
    restored: {
      hardState: INITIAL_HARD_STATE,
      snapshot: { index: 0, term: 0, conf: INITIAL_MEMBERS },
      firstIndex: 1,
      lastIndex: 0,
      prevTerm: 0,
      termRuns: [],
      tail: [],
      appliedIndex: 0,
    },
  });
}

/** Processes all Readys and returns the sent messages. */
function work(node: RawNode): Message[] {
  const sent: Message[] = [];
  while (node.hasReady()) {
    const ready = node.ready();
    node.persisted(ready.number);
    for (const entry of ready.committedEntries) {
      if (entry.type === "confChange") {
        node.applyConfChange(entry.change, entry.index);
      }
      node.applied(entry.index);
    }
    sent.push(...ready.messages, ...ready.messagesAfterPersist);
  }
  return sent;
}

/** Passes a message to the member and returns its messages. */
function give(node: RawNode, message: Message): Message[] {
  node.step(message);
  return work(node);
}

/**
 * Returns true if the member votes for a candidate whose log ends at `index`
 * and `term`.
 */
function votesFor(node: RawNode, index: number, term: number): boolean {
  node.forgetLeader();
  const [response] = give(node, {
    type: "requestPreVote",
    from: 2,
    to: 3,
    term: 99,
    lastLogIndex: index,
    lastLogTerm: term,
  });
  assert(response?.type === "requestPreVoteResponse");
  return !response.reject;
}

describe("an initial member with an empty disk (H80)", () => {
  it("does not vote until it has an entry of the leader's own term", () => {
    const node = initialMember();
    // Member 1 leads term 2. It knows that two of its five entries are
    // committed.
    const header = { from: 1, to: 3, term: 2 };
    give(node, {
      type: "appendEntries",
      ...header,
      prevLogIndex: 0,
      prevLogTerm: 0,
      entries: log(1, 1, 1),
      commitIndex: 2,
    });
    assert(!votesFor(node, 4, 1));
    give(node, {
      type: "appendEntries",
      ...header,
      prevLogIndex: 3,
      prevLogTerm: 1,
      entries: log(1, 1, 1, 1, 1, 2).slice(3),
      commitIndex: 2,
    });
    // The member now has an entry of the leader's own term, so it also has all
    // entries that were committed in earlier terms.
    assert(votesFor(node, 6, 2));
    assert(!votesFor(node, 4, 1));
  });

  it("does not vote when it has only a snapshot", () => {
    const node = initialMember();
    give(node, {
      type: "installSnapshot",
      from: 1,
      to: 3,
      term: 2,
      snapshot: { index: 3, term: 1, conf: { ...INITIAL_MEMBERS, version: 0 } },
    });
    assertEquals(node.lastIndex, 3);
    assert(!votesFor(node, 4, 1));
    give(node, {
      type: "appendEntries",
      from: 1,
      to: 3,
      term: 2,
      prevLogIndex: 3,
      prevLogTerm: 1,
      entries: log(1, 1, 1, 2).slice(3),
      commitIndex: 4,
    });
    assert(votesFor(node, 4, 2));
  });

  it("does not lead in an old configuration in which it was the only voter", () => {
    const node = initialMember();
    const steps = [1, 2].map((id) => ({ type: "remove", id } as const));
    const changes = [
      { transition: "implicit", steps } as const,
      { transition: "auto", steps: [] } as const,
    ].map((change, i) =>
      ({ type: "confChange", term: 1, index: i + 1, change }) as const
    );
    node.step({
      type: "appendEntries",
      from: 4,
      to: 3,
      term: 2,
      prevLogIndex: 0,
      prevLogTerm: 0,
      entries: changes,
      commitIndex: 9,
    });
    work(node);
    assertEquals(node.conf.voters, [3]);
    for (let tick = 0; tick < 100; tick++) node.tick();
    work(node);
    node.campaign();
    work(node);
    assertEquals([node.role, node.term], ["follower", 2]);
  });
});
