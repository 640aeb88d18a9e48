import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  EMPTY_CONF,
  INITIAL_HARD_STATE,
  type Message,
  RawNode,
} from "../../../src/core/mod.ts";
import { log } from "../../support/core/cluster.ts";

const HEADER = { from: 1, to: 3, term: 4 };
const CONF = { ...EMPTY_CONF, voters: [1, 2, 3] };

/** Has the terms 1, 1, 2, 2, 2. Entry 2 is compacted, and 4 is committed. */
function follower(): RawNode {
  return new RawNode({
    id: 3,
    random: () => 0.5,
    config: { quiesceTicks: 20 },
    restored: {
      hardState: { ...INITIAL_HARD_STATE, term: 2, commit: 4 },
      snapshot: { index: 2, term: 1, conf: CONF },
      firstIndex: 3,
      lastIndex: 5,
      prevTerm: 1,
      termRuns: [{ term: 2, firstIndex: 3 }],
      tail: log(1, 1, 2, 2, 2).slice(2),
      appliedIndex: 4,
    },
  });
}

/** An append of the leader's entries after `prevLogIndex`. */
function append(terms: number[], prevLogIndex: number, commitIndex: number) {
  return {
    ...{ ...HEADER, type: "appendEntries", prevLogIndex, commitIndex },
    prevLogTerm: terms[prevLogIndex - 1] ?? 0,
    entries: log(...terms).slice(prevLogIndex),
  } satisfies Message;
}

function heartbeat(fields: Partial<Extract<Message, { type: "heartbeat" }>>) {
  const empty = { commitIndex: 0, round: 0, sentAt: 0 };
  return { ...HEADER, ...empty, ...fields, type: "heartbeat" } as const;
}

function snapshot(index: number, term: number): Message {
  const snapshot = { index, term, conf: CONF };
  return { ...HEADER, type: "installSnapshot", snapshot };
}

function readIndex(index: number, term: number): Message {
  return { ...HEADER, type: "readIndexResponse", context: 1, index, term };
}

/** Returns the index of the conflict, and whether the message had an effect. */
function outcome(...messages: Message[]) {
  const node = follower();
  for (const message of messages) node.step(message);
  const ready = node.ready();
  const { length } = [
    ...ready.messages,
    ...ready.messagesAfterPersist,
    ...ready.readStates,
  ];
  return [node.conflict?.index, length > 0 || node.commitIndex > 4];
}

describe("a leader's message that contradicts a committed entry (H145)", () => {
  const CONFLICTS: Record<string, [Message, number]> = {
    "an entry": [append([1, 1, 3, 4], 2, 4), 3],
    "the entry before an append": [append([1, 1, 3, 4], 4, 4), 4],
    "an entry that this member has compacted": [append([4], 1, 2), 2],
    "a later entry of an older term": [append([1, 1, 1, 1, 1, 1], 6, 6), 4],
    "a heartbeat": [heartbeat({ leaderCommit: 3, echoedTimestamp: 1 }), 3],
    "a term start": [
      heartbeat({ leaderCommit: 90, termStarts: [80, 4, 1, 0] }),
      4,
    ],
    "another start of the same term": [
      heartbeat({ termStarts: [2, 2, 1, 0] }),
      3,
    ],
    "a read index": [readIndex(4, 4), 4],
    "a request to quiesce": [{ ...HEADER, type: "quiesce", commitIndex: 4 }, 4],
    "an earlier snapshot": [snapshot(3, 3), 3],
    "a later snapshot": [snapshot(9, 1), 4],
  };
  for (const [name, [message, index]] of Object.entries(CONFLICTS)) {
    it(`ends the member's work if it is ${name}`, () => {
      assertEquals(outcome(message, heartbeat({})), [index, false]);
    });
  }

  it("is only ignored until the leader has committed that entry", () => {
    assertEquals(outcome(append([1, 1, 4], 2, 2)), [undefined, false]);
  });

  it("is distinguished from late messages and uncommitted differences", () => {
    const harmless = [
      append([1, 1, 2], 0, 1),
      append([1, 1, 2, 2, 4], 3, 5),
      append([1, 1, 2, 2, 4], 4, 5),
      heartbeat({ leaderCommit: 3 }),
      heartbeat({ leaderCommit: 5, termStarts: [3, 2, 1, 7, 5, 4, 2, 8] }),
      readIndex(1, 1),
      readIndex(3, 2),
      snapshot(1, 1),
      snapshot(9, 3),
      { ...append([1, 1, 1], 2, 2), term: 1 },
    ];
    for (const message of harmless) {
      assertEquals(outcome(message), [undefined, true]);
    }
  });

  it("is distinguished from a message that later entries have overtaken", () => {
    const late = heartbeat({ term: 2, termStarts: [], sentThrough: 3 });
    assertEquals(outcome(late), [undefined, false]);
    assertEquals(outcome(late, heartbeat({ term: 2 })), [undefined, true]);
  });
});
