/**
 * Symptom: one of two voters was demoted. The leader committed the change, sent
 * further entries, and crashed before any of this was on its disk. After the
 * restart, it had the shorter log and again needed both votes. The demoted
 * member did not vote for the shorter log. It did not campaign itself either,
 * because it was no longer a voter. No leader was ever elected.
 *
 * Cause: a leader sends entries before they are on its own disk, and stores a
 * commit index without a flush. Both are safe on their own. They are not safe
 * together with a configuration that takes effect when it is applied.
 *
 * Found by: the simulator, seeds 717 and 801.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  EMPTY_CONF,
  type Entry,
  RawNode,
  type Ready,
} from "../../../../src/core/mod.ts";
import { bytes } from "../../../support/core/cluster.ts";

const DEMOTION = {
  transition: "auto",
  steps: [{ type: "addLearner", id: 2 }],
} as const;

/**
 * Creates the leader of a group with two voters. The first entry of its term is
 * committed.
 */
function leader(): RawNode {
  const conf = { ...EMPTY_CONF, voters: [1, 2] };
  const node = new RawNode({
    id: 1,
    config: { preVote: false },
    restored: {
      hardState: { term: 1, vote: null, commit: 1 },
      snapshot: { index: 0, term: 0, conf },
      firstIndex: 1,
      lastIndex: 1,
      prevTerm: 0,
      termRuns: [{ term: 1, firstIndex: 1 }],
      tail: [{ type: "noop", term: 1, index: 1 }],
      appliedIndex: 1,
    },
    random: () => 0.5,
  });
  node.campaign();
  flush(node, node.ready());
  const response = { from: 2, to: 1, term: 2 } as const;
  node.step({ ...response, type: "requestVoteResponse", reject: false });
  flush(node, node.ready());
  acknowledge(node, 2);
  flush(node, node.ready());
  return node;
}

/** Persists a Ready and applies its committed entries. */
function flush(node: RawNode, ready: Ready): void {
  node.persisted(ready.number);
  apply(node, ready);
}

function apply(node: RawNode, { committedEntries }: Ready): void {
  for (const entry of committedEntries) {
    if (entry.type === "confChange") {
      node.applyConfChange(entry.change, entry.index);
    }
    node.applied(entry.index);
  }
}

function acknowledge(node: RawNode, index: number): void {
  node.step({
    type: "appendEntriesResponse",
    from: 2,
    to: 1,
    term: 2,
    reject: false,
    index,
    hintIndex: 0,
    hintTerm: 0,
  });
}

function sentTo2({ messages }: Ready): Entry[] {
  return messages.flatMap((message) =>
    message.type === "appendEntries" ? [...message.entries] : []
  );
}

describe("a leader that has not yet persisted the commit of a membership change", () => {
  it("sends later entries only after they are durable on its own disk", () => {
    const node = leader();
    const outcome = node.proposeConfChange(DEMOTION, { force: true });
    assertEquals(outcome.type, "appended");
    const proposed = node.ready();
    assertEquals(sentTo2(proposed).map(({ type }) => type), ["confChange"]);
    flush(node, proposed);
    acknowledge(node, 3);
    const committed = node.ready();
    assert(committed.mustSync);
    apply(node, committed);
    assertEquals(node.conf.voters, [1]);
    node.propose([bytes("lost in a crash")]);
    const written = node.ready();
    assertEquals(sentTo2(written), []);
    node.persisted(written.number);
    assertEquals(sentTo2(node.ready()).map(({ index }) => index), [4]);
  });
});
