/**
 * Symptom: two of three voters became learners. The remaining voter had the
 * last entry of this change, but did not know that it was committed. Then all
 * members restarted. The remaining voter still needed a second vote. One former
 * voter was down. The other one had an additional uncommitted entry and
 * refused. No leader was ever elected.
 *
 * Cause: a configuration takes effect when it is applied, and only leaders
 * announced the commit index.
 *
 * Found by: the simulator, seeds 1033, 1193 and 2153.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  type ConfState,
  EMPTY_CONF,
  type Entry,
  type Message,
  RawNode,
} from "../../../../src/core/mod.ts";
import { bytes } from "../../../support/core/cluster.ts";
import { PROFILE } from "../../../../src/core/profile.ts";
import { resolveConfig } from "../../../../src/core/config.ts";

const INITIAL_MEMBERS: ConfState = { ...EMPTY_CONF, voters: [1, 2, 3] };

const LOG: readonly Entry[] = [
  { type: "noop", term: 1, index: 1 },
  {
    type: "confChange",
    term: 1,
    index: 2,
    change: {
      transition: "implicit",
      steps: [
        { type: "addLearner", id: 1 },
        { type: "addLearner", id: 3 },
      ],
    },
  },
  {
    type: "confChange",
    term: 1,
    index: 3,
    change: { transition: "auto", steps: [] },
  },
  { type: "command", term: 1, index: 4, data: bytes("uncommitted") },
];

/** Creates a restarted member with the given log length and commit index. */
function restarted(
  id: number,
  options: { length: number; commit: number; commitInVotes: boolean },
): RawNode {
  const { length, commit, commitInVotes } = options;
  const node = new RawNode({
    id,
    config: resolveConfig({ [PROFILE]: { commitInVotes } }),
    restored: {
      hardState: { term: 1, vote: 1, commit },
      snapshot: { index: 0, term: 0, conf: INITIAL_MEMBERS },
      firstIndex: 1,
      lastIndex: length,
      prevTerm: 0,
      termRuns: [{ term: 1, firstIndex: 1 }],
      tail: LOG.slice(0, length),
      appliedIndex: 0,
    },
    random: () => 0,
  });
  return node;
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

/**
 * Returns true if the remaining voter becomes leader while one former voter
 * runs.
 */
function isLed(commitInVotes: boolean): boolean {
  const voter = restarted(2, { length: 3, commit: 2, commitInVotes });
  const former = restarted(1, { length: 4, commit: 3, commitInVotes });
  work(voter);
  work(former);
  for (let tick = 0; tick < 100; tick++) {
    for (const node of [voter, former]) node.tick();
    for (let round = 0; round < 5; round++) {
      for (const [from, to] of [[voter, former], [former, voter]] as const) {
        for (const message of work(from)) {
          if (message.to === to.id) to.step(message);
        }
      }
    }
  }
  return voter.role === "leader";
}

describe("the only remaining voter of three", () => {
  it("becomes leader if vote responses contain the commit index (H77)", () => {
    assertEquals(isLed(true), true);
  });

  it("is not elected if vote responses omit the commit index", () => {
    assertEquals(isLed(false), false);
  });
});
