/**
 * The schemas of the messages between members. Their fields are explained in
 * `src/core/message.ts`.
 *
 * @module
 */
import * as z from "zod/mini";
import type { Envelope } from "../contracts/transport.ts";
import type { AppendEntries, MessageHeader } from "../core/message.ts";
import type { ConfChange, ConfState, Entry } from "../core/types.ts";
import { copyBytes, joinBytes } from "../util/bytes.ts";
import { BYTE_ARRAY } from "./bytes_schema.ts";
import {
  confStateToArray,
  decodeConfChange,
  encodeConfChange,
  ENTRY_CODE,
  entryFromPayload,
  entryPayload,
} from "./cbor.ts";
import { newerFormat } from "./minor_release.ts";
import { compile, parseWith } from "./parse.ts";
import {
  clusterId,
  id,
  list,
  MAX_HOST_MESSAGE_BYTES,
  MAX_MESSAGE_COMMANDS,
  MAX_MESSAGE_ENTRIES,
  natural,
  parseConfState,
  storageId,
} from "./schema.ts";
import { createEncoder, struct } from "./struct.ts";

type EnvelopeMessage = Envelope["message"];

/** A decoded byte string, which is a view of a buffer that will be reused. */
const view: z.ZodMiniType<Uint8Array, Uint8Array> = BYTE_ARRAY;

/** Bytes that the receiver may keep (H121). */
export const bytes = z.codec(view, view, {
  decode: copyBytes,
  encode: (own) => own,
});

/** Copies views into one new buffer, which is faster than one for each (H121). */
function copyAll(views: readonly Uint8Array[]): Uint8Array[] {
  const block = joinBytes(views);
  let at = 0;
  return views.map(({ length }) => block.subarray(at, at += length));
}

const commands = z.codec(
  list(view, MAX_MESSAGE_COMMANDS),
  z.custom<readonly Uint8Array[]>(),
  { decode: copyAll, encode: (own) => own },
);

/** Sent by column, because an array for each entry would cost far more. */
const entries = z.codec(
  z.tuple([
    natural,
    list(natural, MAX_MESSAGE_ENTRIES),
    list(id, MAX_MESSAGE_ENTRIES),
    list(view, MAX_MESSAGE_ENTRIES),
  ]).check(z.refine(
    ([, codes, terms, { length }]) =>
      codes.length === length && terms.length === length,
    "Expected a type, a term and a payload for each entry",
  )),
  z.custom<readonly Entry[]>(),
  {
    decode: ([firstIndex, codes, terms, payloads]) =>
      copyAll(payloads).map((data, at) =>
        entryFromPayload(codes[at] ?? 0, terms[at] ?? 0, firstIndex + at, data)
      ),
    encode: (all): [number, number[], number[], Uint8Array[]] => [
      all[0]?.index ?? 0,
      all.map(({ type }) => ENTRY_CODE[type]),
      all.map(({ term }) => term),
      all.map(entryPayload),
    ],
  },
);

// Configurations and their changes are sent as they are stored.
const conf = z.codec(z.unknown(), z.custom<ConfState>(), {
  decode: parseConfState,
  encode: confStateToArray,
});
const confChange = z.codec(view, z.custom<ConfChange>(), {
  decode: decodeConfChange,
  encode: encodeConfChange,
});

export const snapshotMeta = struct({ index: natural, term: natural, conf });
const entryId = struct({ index: natural, term: natural });
const mark = z.optional(z.literal(true));
/** Four numbers for each of up to 16 terms. */
const termStarts = z.optional(list(natural, 64));

/** Returns the schema of a message with the header and these fields. */
function message<Fields extends Record<string, z.ZodMiniType>>(
  fields: Fields,
  omitted?: number,
) {
  return struct({ from: id, to: id, term: natural, ...fields }, omitted);
}

/**
 * All messages. A message's tag is its position in this table, so neither the
 * messages nor their fields may be reordered. The previous release ignores an
 * appended field, so anything that it must not ignore needs a new message.
 */
export const MESSAGES = {
  requestVote: message({
    lastLogIndex: natural,
    lastLogTerm: natural,
    transfer: z.boolean(),
  }),
  requestVoteResponse: message({
    reject: z.boolean(),
    committed: z.optional(entryId),
  }),
  requestPreVote: message({ lastLogIndex: natural, lastLogTerm: natural }),
  requestPreVoteResponse: message({
    reject: z.boolean(),
    committed: z.optional(entryId),
  }),
  appendEntries: message({
    prevLogIndex: natural,
    prevLogTerm: natural,
    commitIndex: natural,
    entries,
    bootstrapConf: z.optional(conf),
    recheck: mark,
    termStarts,
    sentThrough: z.optional(natural),
    sentAt: z.optional(natural),
    echoedTimestamp: z.optional(natural),
    quiesce: mark,
  }, 5),
  appendEntriesResponse: message({
    reject: z.boolean(),
    index: natural,
    hintIndex: natural,
    hintTerm: natural,
    recheck: mark,
    sentAt: z.optional(natural),
    timestamp: z.optional(natural),
  }, 2),
  heartbeat: message({
    commitIndex: natural,
    round: natural,
    sentAt: natural,
    leaderCommit: z.optional(natural),
    echoedTimestamp: z.optional(natural),
    minElectionMs: z.optional(natural),
    termStarts,
    sentThrough: z.optional(natural),
  }, 2),
  heartbeatResponse: message({
    round: natural,
    sentAt: natural,
    leaseMs: natural,
    timestamp: z.optional(natural),
  }),
  installSnapshot: message({ snapshot: snapshotMeta }),
  timeoutNow: message({}),
  transferLeadership: message({ target: id }),
  propose: message({
    requestId: natural,
    leaderTerm: z.optional(natural),
    commands,
    change: z.nullable(struct({
      change: confChange,
      expect: z.optional(natural),
      force: z.optional(z.boolean()),
    })),
  }),
  proposeResponse: message({
    requestId: natural,
    dropped: z.nullable(z.enum([
      "noLeader",
      "notLeader",
      "notMember",
      "transferring",
      "tooLarge",
      "uncommittedLimit",
      "changePending",
      "conflict",
      "invalidChange",
      "quorumAtRisk",
      "removedMember",
      "unknownMember",
      "forwardingDisabled",
    ])),
    index: natural,
    entryTerm: natural,
  }),
  readIndex: message({ context: natural }),
  readIndexResponse: message({ context: natural, index: natural }),
  removed: message({
    reason: z.enum(["removed", "replacedDisk", "otherGroup", "otherMembers"]),
    version: natural,
    storageId: z.optional(storageId),
  }),
  quiesce: message({ commitIndex: natural }),
  // No members are involved, so the ids are 0.
  host: struct({
    from: natural,
    to: natural,
    term: natural,
    kind: z.enum(["request", "response", "error"]),
    requestId: natural,
    data: bytes.check(z.maxLength(MAX_HOST_MESSAGE_BYTES)),
  }),
} satisfies {
  [M in EnvelopeMessage as M["type"]]: z.ZodMiniType<Omit<M, "type">>;
};

const TYPES = Object.keys(MESSAGES) as EnvelopeMessage["type"][];

interface MessageCodec {
  readonly type: EnvelopeMessage["type"];
  readonly schema: z.ZodMiniType<MessageHeader>;
  encode(message: EnvelopeMessage): unknown;
}

/** Indexed by tag. */
const CODECS = TYPES.map((type): MessageCodec => ({
  type,
  schema: compile(MESSAGES[type]),
  encode: createEncoder<MessageHeader>(MESSAGES[type]),
}));

/** Any message, as its tag and its fields. */
const anyMessage = z.codec(
  z.tuple([natural, z.unknown()]),
  z.custom<EnvelopeMessage>(),
  {
    decode([tag, fields]) {
      const codec = CODECS[tag];
      if (!codec) throw newerFormat("Cannot decode a message", `tag ${tag}`);
      const { schema, type } = codec;
      // The cast is safe, because `MESSAGES` satisfies the messages' types.
      return Object.assign(parseWith(schema, fields), {
        type,
      }) as EnvelopeMessage;
    },
    encode(message): [number, unknown] {
      const tag = TYPES.indexOf(message.type);
      return [tag, CODECS[tag]?.encode(message)];
    },
  },
).check(z.refine(
  (message) => message.type !== "appendEntries" || continuesLog(message),
  "Expected entries that can follow the previous one in the leader's log",
));

/** Terms never decrease along a log, or exceed the leader's (thesis §3.5). */
function continuesLog(append: AppendEntries): boolean {
  let { prevLogIndex: index, prevLogTerm: term } = append;
  for (const entry of append.entries) {
    if (entry.index !== ++index || entry.term < term) return false;
    term = entry.term;
    if (term > append.term) return false;
  }
  return Number.isSafeInteger(index);
}

/** A message with its group, and what the sender reports about itself. */
export const ENVELOPE: z.ZodMiniType<Envelope> = compile(struct({
  group: id,
  clusterId: z.optional(clusterId),
  machineVersion: z.optional(id),
  releaseState: z.optional(z.enum(["checking", "refused", "draining"])),
  message: anyMessage,
}));
