/**
 * Symptom: none. The bug was found by reading the code. If a leader loses the
 * commit index of a membership change in a crash, the group can end up without
 * a leader, so this commit index must be flushed (see
 * unflushed_commit_test.ts).
 *
 * Cause: the flush happened only for changes that were appended since the last
 * start. It was missing for changes that the member found in its log at the
 * start.
 *
 * Why no test found it: the simulator's members rarely crash twice around the
 * same change.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  EMPTY_CONF,
  type Entry,
  RawNode,
  type Ready,
} from "../../../../src/core/mod.ts";

const ENTRIES: readonly Entry[] = [
  { type: "noop", term: 1, index: 1 },
  {
    type: "confChange",
    term: 1,
    index: 2,
    change: { transition: "auto", steps: [{ type: "remove", id: 2 }] },
  },
  { type: "noop", term: 1, index: 3 },
];

/** Restarts member 1 and tells it that its whole log is committed. */
function told(tail: readonly Entry[]): RawNode {
  const node = new RawNode({
    id: 1,
    restored: {
      hardState: { term: 1, vote: 2, commit: 0 },
      snapshot: {
        index: 0,
        term: 0,
        conf: { ...EMPTY_CONF, voters: [1, 2] },
      },
      firstIndex: 1,
      lastIndex: 3,
      prevTerm: 0,
      termRuns: [{ term: 1, firstIndex: 1 }],
      tail,
      appliedIndex: 0,
    },
    random: () => 0.5,
  });
  node.step({
    type: "heartbeat",
    from: 2,
    to: 1,
    term: 1,
    commitIndex: 3,
    round: 0,
    sentAt: 0,
  });
  return node;
}

function next(node: RawNode): Ready {
  const ready = node.ready();
  node.persisted(ready.number);
  return ready;
}

describe("a restarted member that learns of a committed membership change", () => {
  it("flushes the commit index if the entry with the change is already in memory", () => {
    const ready = next(told(ENTRIES));
    assertEquals(ready.committedEntries.length, 3);
    assert(ready.mustSync);
  });

  it("flushes the commit index, even if the change must first be loaded from storage", () => {
    const node = told([]);
    const [load] = next(node).loads;
    assert(load !== undefined);
    node.entriesLoaded(load, ENTRIES);
    const ready = next(node);
    assertEquals(ready.committedEntries.length, 3);
    assert(ready.mustSync);
  });
});
