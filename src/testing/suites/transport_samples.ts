/**
 * Sample data of the transport cases: all types of messages, and a snapshot.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { ConfState, Entry } from "../../core/types.ts";
import type { Envelope, SnapshotTransfer } from "../../contracts/transport.ts";

/** A joint configuration with a value in every list. */
export const CONF: ConfState = {
  version: 7,
  voters: [1, 2, 3],
  votersOutgoing: [1, 2],
  learners: [4],
  learnersNext: [2],
  staging: [4],
  witnesses: [3],
  autoLeave: true,
  removed: [5],
  addresses: [{ id: 1, address: "a:1" }, { id: 2, address: "b:2" }],
  storageIds: [{ id: 1, storageId: "0f" }],
  clusterId: 0xffff_ffff,
};

/** Entries of every type, from index 8 on. */
export const ENTRIES: readonly Entry[] = [
  { type: "noop", term: 2, index: 8, historyId: "0123456789abcdef" },
  { type: "command", term: 2, index: 9, data: new Uint8Array([1, 2, 3]) },
  { type: "omitted", term: 2, index: 10 },
  {
    type: "confChange",
    term: 3,
    index: 11,
    change: {
      transition: "auto",
      steps: [
        { type: "addVoter", id: 4, address: "d:4" },
        { type: "remove", id: 1 },
        { type: "register", id: 2, storageId: "0f" },
      ],
    },
  },
];

const HEAD = { from: 1, to: 2, term: 3 };
const CLIENT = { from: 1, to: 2, term: 0 };

/** One message of each type. The compiler reports a missing message type. */
export const SAMPLES: {
  readonly [T in Message["type"]]: Extract<Message, { type: T }>;
} = {
  requestVote: {
    type: "requestVote",
    ...HEAD,
    lastLogIndex: 100,
    lastLogTerm: 2,
    transfer: true,
  },
  requestVoteResponse: { type: "requestVoteResponse", ...HEAD, reject: false },
  requestPreVote: {
    type: "requestPreVote",
    ...HEAD,
    lastLogIndex: 300,
    lastLogTerm: 2,
  },
  requestPreVoteResponse: {
    type: "requestPreVoteResponse",
    ...HEAD,
    reject: true,
    committed: { term: 2, index: 298 },
  },
  appendEntries: {
    type: "appendEntries",
    ...HEAD,
    prevLogIndex: 7,
    prevLogTerm: 1,
    commitIndex: 6,
    entries: ENTRIES,
  },
  appendEntriesResponse: {
    type: "appendEntriesResponse",
    ...HEAD,
    reject: true,
    index: 70_000,
    hintIndex: 69_999,
    hintTerm: 2,
  },
  heartbeat: {
    type: "heartbeat",
    ...HEAD,
    commitIndex: 2 ** 32,
    round: 9,
    sentAt: 1_000,
    leaderCommit: 2 ** 32 + 1,
    echoedTimestamp: 2 ** 31 + 1,
    minElectionMs: 100,
  },
  heartbeatResponse: {
    type: "heartbeatResponse",
    ...HEAD,
    round: 2 ** 53 - 1,
    sentAt: 1_000,
    leaseMs: 360,
    timestamp: 2 ** 31 + 60,
  },
  installSnapshot: {
    type: "installSnapshot",
    ...HEAD,
    snapshot: { index: 50, term: 2, conf: CONF },
  },
  timeoutNow: { type: "timeoutNow", ...HEAD },
  transferLeadership: { type: "transferLeadership", ...HEAD, target: 3 },
  propose: {
    type: "propose",
    ...CLIENT,
    requestId: 12,
    leaderTerm: 3,
    commands: [new Uint8Array([7]), new Uint8Array(0)],
    change: {
      change: { transition: "auto", steps: [{ type: "remove", id: 3 }] },
      expect: 7,
      force: false,
    },
  },
  proposeResponse: {
    type: "proposeResponse",
    ...CLIENT,
    requestId: 12,
    dropped: "transferring",
    index: 0,
    entryTerm: 0,
  },
  readIndex: { type: "readIndex", ...CLIENT, context: 44 },
  readIndexResponse: {
    type: "readIndexResponse",
    ...CLIENT,
    context: 44,
    index: 99,
  },
  removed: { type: "removed", ...CLIENT, reason: "replacedDisk", version: 7 },
  quiesce: { type: "quiesce", ...HEAD, commitIndex: 12 },
};

/**
 * Returns one frame for each message, a frame with all messages, a frame with
 * cluster ids and versions, and a frame with a large entry.
 */
export function sampleFrames(): readonly (readonly Envelope[])[] {
  const messages = Object.values(SAMPLES);
  const alone = messages.map((message) => [{ group: 1, message }]);
  const together = messages.map((message, at) => ({ group: at + 1, message }));
  const versioned = messages.map((message, at) => ({
    group: 1,
    clusterId: at + 1,
    machineVersion: at + 2,
    message,
  }));
  const data = fillPattern(31, 3_000_000);
  return [...alone, together, versioned, [sampleAppend(8, data)]];
}

/** A message with one command. */
export function sampleAppend(index: number, data: Uint8Array): Envelope {
  const entries: Entry[] = [{ type: "command", term: 1, index, data }];
  const prevLogIndex = index - 1;
  const message = { ...SAMPLES.appendEntries, prevLogIndex, entries };
  return { group: 1, message };
}

/**
 * Returns a snapshot of a few megabytes: as a transfer with chunks of irregular
 * sizes, and as one array.
 */
export function sampleSnapshot(): {
  readonly transfer: SnapshotTransfer;
  readonly bytes: Uint8Array;
} {
  const bytes = fillPattern(7, 2_500_000);
  const transfer = {
    group: 3,
    from: 4,
    to: 5,
    term: 6,
    meta: { index: 77, term: 5, conf: CONF },
    token: "the bytes of the sample",
    bytes: bytes.length,
    chunks: (fromOffset = 0) => splitIntoChunks(bytes.subarray(fromOffset)),
  };
  return { transfer, bytes };
}

async function* splitIntoChunks(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  let size = 1;
  for (let at = 0; at < bytes.length; at += size) {
    size = Math.min(3 * size + 1, 700_000);
    yield bytes.slice(at, at + size);
  }
}

/** Returns `length` bytes, each `step` above the previous one modulo 256. */
function fillPattern(step: number, length: number): Uint8Array {
  const bytes = new Uint8Array(length);
  // For megabytes, `map` takes many times longer than this loop.
  for (let at = 0; at < length; at++) bytes[at] = at * step;
  return bytes;
}
