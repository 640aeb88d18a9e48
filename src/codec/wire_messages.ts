/**
 * The wire format of messages: `[tag, group, from, to, term, cluster id, …]`.
 * The cluster id is 0 if it is unknown. {@linkcode LAYOUTS} lists the remaining
 * items of every message. If the sender's machine has a version above 1, this
 * version follows as the last item.
 *
 * @module
 */
import type { CborWriter } from "./cbor_writer.ts";
import {
  confStateFromArray,
  confStateToArray,
  decodeConfChange,
  encodeConfChange,
  ENTRY_CODE,
  entryFromPayload,
  entryPayload,
} from "./cbor.ts";
import type { AppendEntries, MessageHeader } from "../core/message.ts";
import type {
  ConfState,
  Entry,
  EntryId,
  ProposedChange,
  SnapshotMeta,
} from "../core/types.ts";
import {
  describeSchemaError,
  MAX_HOST_MESSAGE_BYTES,
  MAX_MESSAGE_COMMANDS,
  MAX_MESSAGE_ENTRIES,
  parseBytesList,
  parseClusterId,
  parseEntryList,
  parseFlag,
  parseId,
  parseNatural,
  parseProposedChange,
  parseStorageId,
  type WireEntries,
} from "./schema.ts";
import type { Envelope } from "../contracts/transport.ts";

type Message = Envelope["message"];

/** Number of items before the fields in {@linkcode LAYOUTS}. */
const HEAD_WIDTH = 6;

/** How one field of a message is written and read. */
interface Field<T> {
  /** Number of array items that the field takes up in a message. */
  readonly width: number;
  readonly write: (writer: CborWriter, value: T) => void;
  /**
   * @param items The whole message.
   * @param at Position of the field's first item.
   */
  readonly read: (items: readonly unknown[], at: number) => T;
}

/** The tag of a message, and its fields in wire order. */
type Layout<M extends Message> = readonly [
  tag: number,
  fields: {
    readonly [K in Exclude<keyof M, keyof MessageHeader | "type">]-?: Field<
      M[K]
    >;
  },
];

const natural: Field<number> = {
  width: 1,
  write: (writer, value) => writer.uint(value),
  read: (items, at) => parseNatural(items[at]),
};

const id: Field<number> = {
  ...natural,
  read: (items, at) => parseId(items[at]),
};

const flag: Field<boolean> = {
  width: 1,
  write: (writer, value) => writer.bool(value),
  read: (items, at) => parseFlag(items[at]),
};

/** A flag that is either present or missing. */
const optionalFlag: Field<true | undefined> = {
  width: 1,
  write: (writer, value) => writer.bool(value === true),
  read: (items, at) => parseFlag(items[at]) || undefined,
};

const optionalStorageId: Field<string | undefined> = {
  width: 1,
  write: (writer, value) => writer.value(value ?? null),
  read: (items, at) =>
    items[at] === null ? undefined : parseStorageId(items[at]),
};

/** An optional number, sent as 0 if absent. */
const optional: Field<number | undefined> = {
  width: 1,
  write: (writer, value) => writer.uint(value ?? 0),
  read: (items, at) => parseNatural(items[at]) || undefined,
};

const entryId: Field<EntryId | undefined> = {
  width: 2,
  write(writer, value) {
    writer.uint(value?.index ?? 0);
    writer.uint(value?.term ?? 0);
  },
  read(items, at) {
    const index = parseNatural(items[at]);
    const term = parseNatural(items[at + 1]);
    return index === 0 ? undefined : { index, term };
  },
};

/** An enum, sent as its position in `texts`. The order must never change. */
function choice<const Texts extends readonly string[]>(
  texts: Texts,
): Field<Texts[number]> {
  return {
    width: 1,
    write: (writer, value) => writer.uint(texts.indexOf(value) + 1),
    read(items, at) {
      const text: Texts[number] | undefined = texts[parseId(items[at]) - 1];
      return text ?? fail(`unknown reason ${items[at]}`);
    },
  };
}

/** A nullable field, sent as 0 if `null`. */
function nullable<T>(field: Field<T>): Field<T | null> {
  return {
    ...field,
    write: (writer, value) =>
      value === null ? writer.uint(0) : field.write(writer, value),
    read: (items, at) => items[at] === 0 ? null : field.read(items, at),
  };
}

const bootstrapConf: Field<ConfState | undefined> = {
  width: 1,
  write(writer, conf) {
    if (conf === undefined) writer.null();
    else writer.value(confStateToArray(conf));
  },
  read: (items, at) =>
    items[at] === null ? undefined : confStateFromArray(items[at]),
};

const snapshot: Field<SnapshotMeta> = {
  width: 3,
  write(writer, { conf, index, term }) {
    writer.uint(index);
    writer.uint(term);
    writer.value(confStateToArray(conf));
  },
  read: (items, at) => ({
    index: parseNatural(items[at]),
    term: parseNatural(items[at + 1]),
    conf: confStateFromArray(items[at + 2]),
  }),
};

const commands: Field<readonly Uint8Array[]> = {
  width: 1,
  write(writer, list) {
    writer.array(list.length);
    for (const command of list) writer.bytes(command);
  },
  read: (items, at) => repack(parseBytesList(items[at])),
};

const hostData: Field<Uint8Array> = {
  width: 1,
  write: (writer, data) => writer.bytes(data),
  read(items, at) {
    const [data] = repack(parseBytesList([items[at]]));
    const fits = data !== undefined && data.length <= MAX_HOST_MESSAGE_BYTES;
    return fits ? data : fail("its data is too large");
  },
};

const change: Field<ProposedChange | null> = {
  width: 1,
  write(writer, proposed) {
    if (proposed === null) return writer.null();
    writer.array(3);
    writer.bytes(encodeConfChange(proposed.change));
    if (proposed.expect === undefined) writer.null();
    else writer.uint(proposed.expect);
    writer.bool(proposed.force ?? false);
  },
  read(items, at) {
    const proposed = parseProposedChange(items[at]);
    if (proposed === null) return null;
    const [bytes, expect, force] = proposed;
    const decoded = decodeConfChange(bytes);
    return expect === null
      ? { change: decoded, force }
      : { change: decoded, expect, force };
  },
};

/** Type code, term and payload of each entry, in a flat list. */
const entries: Field<readonly Entry[]> = {
  width: 1,
  write(writer, list) {
    writer.array(3 * list.length);
    for (const entry of list) {
      writer.uint(ENTRY_CODE[entry.type]);
      writer.uint(entry.term);
      writer.bytes(entryPayload(entry));
    }
  },
  read: (items, at) =>
    readEntries(repack(parseEntryList(items[at])), {
      term: parseNatural(items[4]),
      prevLogIndex: parseNatural(items[HEAD_WIDTH]),
      prevLogTerm: parseNatural(items[HEAD_WIDTH + 1]),
    }),
};

/** All messages. Tags and the order of the fields must never change. */
const LAYOUTS: {
  readonly [T in Message["type"]]: Layout<Extract<Message, { type: T }>>;
} = {
  requestVote: [1, {
    lastLogIndex: natural,
    lastLogTerm: natural,
    transfer: flag,
  }],
  requestVoteResponse: [2, { reject: flag, committed: entryId }],
  requestPreVote: [3, { lastLogIndex: natural, lastLogTerm: natural }],
  requestPreVoteResponse: [4, { reject: flag, committed: entryId }],
  appendEntries: [5, {
    prevLogIndex: natural,
    prevLogTerm: natural,
    commitIndex: natural,
    entries,
    bootstrapConf,
    recheck: optionalFlag,
  }],
  appendEntriesResponse: [6, {
    reject: flag,
    index: natural,
    hintIndex: natural,
    hintTerm: natural,
    recheck: optionalFlag,
  }],
  heartbeat: [7, {
    commitIndex: natural,
    round: natural,
    sentAt: natural,
    leaderCommit: optional,
    echoedTimestamp: optional,
    minElectionMs: optional,
  }],
  heartbeatResponse: [8, {
    round: natural,
    sentAt: natural,
    leaseMs: natural,
    timestamp: optional,
  }],
  installSnapshot: [9, { snapshot }],
  timeoutNow: [10, {}],
  transferLeadership: [11, { target: id }],
  propose: [12, { requestId: natural, leaderTerm: optional, commands, change }],
  proposeResponse: [13, {
    requestId: natural,
    dropped: nullable(choice([
      "noLeader",
      "notMember",
      "transferring",
      "tooLarge",
      "uncommittedLimit",
      "changePending",
      "forwardingDisabled",
      "notLeader",
      "conflict",
      "invalidChange",
      "quorumAtRisk",
      "removedMember",
      "unknownMember",
    ])),
    index: natural,
    entryTerm: natural,
  }],
  readIndex: [14, { context: natural }],
  readIndexResponse: [15, { context: natural, index: natural }],
  removed: [16, {
    reason: choice(["removed", "replacedDisk", "otherGroup", "otherMembers"]),
    version: natural,
    storageId: optionalStorageId,
  }],
  quiesce: [17, { commitIndex: natural }],
  host: [18, {
    kind: choice(["request", "response", "error"]),
    requestId: natural,
    data: hostData,
  }],
};

/**
 * A buffer may be at most this many times larger than the entries or commands
 * that keep it alive.
 */
const MAX_OVERHEAD = 4;
/** A single entry or command may keep a buffer of this size in memory. */
export const SMALL_BUFFER_BYTES = 4_096;

/** A field of any type. `write` is a method to make its parameter bivariant. */
interface AnyField extends Omit<Field<unknown>, "write"> {
  write(writer: CborWriter, value: unknown): void;
}

/** The layout of one type of message. */
interface Form {
  readonly type: string;
  readonly tag: number;
  readonly fields: readonly (readonly [name: string, field: AnyField])[];
  /** Number of items in a message. */
  readonly width: number;
}

const FORMS: readonly Form[] = Object.entries(LAYOUTS).map(
  ([type, [tag, layout]]) => {
    const fields = Object.entries<AnyField>(layout);
    let width = HEAD_WIDTH;
    for (const [, field] of fields) width += field.width;
    return { type, tag, fields, width };
  },
);
const BY_TYPE = new Map(FORMS.map((form) => [form.type, form]));
const BY_TAG = new Map<unknown, Form>(FORMS.map((form) => [form.tag, form]));

const RELEASE_STATES = ["checking", "refused"] as const;

/**
 * Appends an envelope.
 *
 * @returns False if the message has more entries or commands than allowed.
 */
export function writeEnvelope(
  writer: CborWriter,
  { group, clusterId = 0, machineVersion = 1, releaseState, message }: Envelope,
): boolean {
  const form = BY_TYPE.get(message.type);
  if (form === undefined) fail(`unknown type ${message.type}`);
  // The cast is safe, because the layout has every field of the message.
  const values = message as unknown as Readonly<Record<string, unknown>>;
  const extra = releaseState !== undefined ? 2 : machineVersion > 1 ? 1 : 0;
  writer.array(form.width + extra);
  writer.uint(form.tag);
  writer.uint(group);
  writer.uint(message.from);
  writer.uint(message.to);
  writer.uint(message.term);
  writer.uint(clusterId);
  for (const [name, field] of form.fields) field.write(writer, values[name]);
  if (extra > 0) writer.uint(machineVersion);
  if (releaseState) writer.uint(RELEASE_STATES.indexOf(releaseState));
  if (message.type === "appendEntries") {
    return message.entries.length <= MAX_MESSAGE_ENTRIES;
  }
  return message.type !== "propose" ||
    message.commands.length <= MAX_MESSAGE_COMMANDS;
}

/**
 * Validates a decoded message and converts it to an envelope. The envelope can
 * contain views of the decoded buffer.
 *
 * @throws {Error} If a field is invalid, or if the entries violate the rules of
 * a log.
 */
export function readEnvelope(items: readonly unknown[]): Envelope {
  const form = BY_TAG.get(items[0]);
  if (form === undefined) fail("its tag is unknown");
  const { fields, type, width } = form;
  if (items.length < width || items.length > width + 2) {
    fail(`${type} has ${items.length} items`);
  }
  const group = parseId(items[1]);
  const clusterId = parseClusterId(items[5]);
  const parseMember = type === "host" ? parseNatural : parseId;
  const values: Record<string, unknown> = {
    type,
    from: parseMember(items[2]),
    to: parseMember(items[3]),
    term: parseNatural(items[4]),
  };
  let at = HEAD_WIDTH;
  for (const [name, field] of fields) {
    try {
      const value = field.read(items, at);
      if (value !== undefined) values[name] = value;
    } catch (error) {
      fail(`${type}.${name}: ${describeSchemaError(error)}`);
    }
    at += field.width;
  }
  // The cast is safe, because the layout has every field of the message.
  const message = values as unknown as Message;
  let envelope: Envelope = clusterId === 0
    ? { group, message }
    : { group, clusterId, message };
  if (items.length === width) return envelope;
  const machineVersion = parseNatural(items[width]);
  if (items.length === width + 2) {
    const releaseState = RELEASE_STATES[parseNatural(items[width + 1])];
    if (releaseState === undefined) fail("its release state is unknown");
    envelope = { ...envelope, releaseState };
    if (machineVersion === 1) return envelope;
  }
  if (machineVersion < 2) fail(`its machine version is ${machineVersion}`);
  return { ...envelope, machineVersion };
}

function readEntries(
  list: WireEntries,
  { prevLogIndex, prevLogTerm, term: messageTerm }: Pick<
    AppendEntries,
    "prevLogIndex" | "prevLogTerm" | "term"
  >,
): Entry[] {
  const entries: Entry[] = [];
  const last = prevLogIndex + list.length / 3;
  if (!Number.isSafeInteger(last)) fail("an index is above 2^53-1");
  let index = prevLogIndex + 1;
  for (let i = 0; i < list.length; i += 3) {
    const code = list[i];
    const term = list[i + 1];
    const payload = list[i + 2];
    if (
      typeof code !== "number" || typeof term !== "number" ||
      !(payload instanceof Uint8Array)
    ) fail("it has no valid list of entries");
    // No entry of a leader has a higher term than the leader (thesis §3.5).
    if (term > messageTerm) fail("an entry has a higher term than the message");
    // Terms never decrease. The terms within the list were checked before.
    if (term < prevLogTerm) fail("the terms of its entries decrease");
    entries.push(entryFromPayload(code, term, index++, payload));
  }
  return entries;
}

/**
 * Copies all bytes of a list into one new buffer, if these bytes are only a
 * small part of their current buffer. Otherwise, a small message would keep a
 * large frame in memory.
 */
function repack<T>(list: readonly T[]): readonly T[] {
  let total = 0;
  let frameBytes = 0;
  for (const item of list) {
    if (!(item instanceof Uint8Array)) continue;
    total += item.length;
    frameBytes = item.buffer.byteLength;
  }
  const maxBytes = Math.max(SMALL_BUFFER_BYTES, MAX_OVERHEAD * total);
  if (frameBytes <= maxBytes) return list;
  const block = new Uint8Array(total);
  let at = 0;
  return list.map((item) => {
    if (!(item instanceof Uint8Array)) return item;
    block.set(item, at);
    const view = block.subarray(at, at += item.length);
    return view as T & Uint8Array;
  });
}

function fail(what: string): never {
  throw new Error(`Cannot decode a message: ${what}`);
}
