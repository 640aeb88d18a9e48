/**
 * The encoding of command entries. An entry is a CBOR array, and its length
 * determines its form:
 *
 * - `[command]`: applied whenever it is committed.
 * - `[client, sequence, origin, command]`: applied once per client and
 *   sequence. `origin` is 0 if the caller chose the sequence.
 * - `[client, sequence, command]`: the same, as written by earlier versions.
 * - `[type, content]`: a {@linkcode Note}, which is not a command.
 *
 * All other lengths are refused, so a later version can define a new form with
 * another length. A member that does not know the form then stops instead of
 * misreading it. `tests/rsm/command_codec_test.ts` checks the exact bytes.
 *
 * @module
 */
import { describePlace, NotPlainError } from "../codec/cbor_writer.ts";
import { parserOf, type Schema } from "../contracts/state_machine.ts";
import {
  copyBytes,
  decodeCbor,
  decodeOwnCbor,
  encodeCborBriefly,
} from "../codec/cbor.ts";
import type { LogIndex, MemberId } from "../core/types.ts";
import { messageOf, RaftError } from "../contracts/errors.ts";
import { describeFound } from "../util/option_checks.ts";
import { parseFeatures } from "../codec/schema.ts";
import { Slab, type SlabSizes } from "../codec/slab.ts";
import {
  limitsFromArray,
  limitsToArray,
  type SessionLimits,
} from "./limits.ts";

/** Identifies one command of one client. */
export interface SessionRef {
  /** 1 to 128 printable ASCII characters. */
  readonly client: string;
  /** A safe integer ≥ 0. Every new command of the client has a new sequence. */
  readonly sequence: number;
  /**
   * A safe integer that identifies the `Session` object that chose the
   * sequence, or 0 if the caller chose it. Two `Session` objects may choose the
   * same sequence for two equal commands. Only the origin shows that both
   * commands must be applied. `undefined` only in entries of earlier versions,
   * which did not compare commands.
   */
  readonly origin?: number | undefined;
}

/**
 * Log entries about sessions and features, which the session table stores. They
 * are not commands.
 */
export type SessionNote =
  | {
    /** Limits that apply to the session table from this entry on. */
    readonly type: "limits";
    readonly limits: SessionLimits;
  }
  | {
    /** The result of an earlier command, see `MachineRunner.resultNote`. */
    readonly type: "result";
    readonly client: string;
    readonly sequence: number;
    readonly result: Uint8Array;
  }
  | {
    /** The group forgets this client, see `RaftGroup.clearClient`. */
    readonly type: "clear";
    readonly client: string;
  }
  | {
    /** All members know these features, so the group can use them from now on. */
    readonly type: "features";
    readonly names: readonly string[];
  };

/**
 * Written to the log after the group was restored from an earlier state. The
 * next `count` revisions may already have been used, so the machines skip them.
 * See `skip` of `StateMachine`.
 */
export interface SkipNote {
  readonly type: "skip";
  /** A safe integer ≥ 0. */
  readonly count: number;
}

/** Makes every member compute the checksum of its state at this entry. */
export interface CheckNote {
  readonly type: "check";
}

/**
 * Reports the checksum that `member` computed for the {@linkcode CheckNote} at
 * `index`.
 */
export interface ChecksumNote {
  readonly type: "checksum";
  readonly index: LogIndex;
  readonly member: MemberId;
  /** An unsigned 32-bit integer. */
  readonly checksum: number;
  /**
   * The other members from whose snapshots this state descends, unless a
   * comparison has confirmed it since.
   */
  readonly copiedFrom: readonly MemberId[];
}

/**
 * Makes `member` and `other` capture the items of their state at this entry. The
 * checksum of `member` is wrong, and `other` helps to find out why. See
 * `src/host/member/difference_search.ts`.
 */
export interface CompareNote {
  readonly type: "compare";
  readonly member: MemberId;
  readonly other: MemberId;
}

/**
 * Describes the wrong state, as captured at the {@linkcode CompareNote} at
 * `index`.
 */
export interface BlocksNote {
  readonly type: "blocks";
  readonly index: LogIndex;
  /** The checksum of each block of items, an unsigned 32-bit integer. */
  readonly checksums: readonly number[];
}

/**
 * The first block of the other member that differs. If no block differs, the
 * last block of the other member.
 */
export interface ItemsNote {
  readonly type: "items";
  /** Index of the {@linkcode CompareNote}. */
  readonly index: LogIndex;
  /** Number of items before the block. */
  readonly from: number;
  /** The key and the checksum of each item. */
  readonly items: readonly (readonly [key: string, checksum: number])[];
}

/** The notes with which the members compare their states. */
export type StateNote =
  | CheckNote
  | ChecksumNote
  | CompareNote
  | BlocksNote
  | ItemsNote;

/** All log entries that are encoded like commands but are not commands. */
export type Note = SessionNote | SkipNote | StateNote;

/** The content of an entry: a command or a note. */
export type DecodedEntry =
  | {
    readonly session: SessionRef | undefined;
    readonly command: unknown;
    readonly note?: undefined;
  }
  | {
    readonly session?: undefined;
    readonly command?: undefined;
    readonly note: Note;
  };

/** Type codes of notes in the log. They must never change. */
const NOTE = {
  limits: 1,
  result: 2,
  skip: 3,
  check: 4,
  checksum: 5,
  clear: 6,
  compare: 7,
  blocks: 8,
  items: 9,
  features: 10,
} as const;
/** Later versions use higher type codes for new notes. */
const LAST_NOTE = Math.max(...Object.values(NOTE));

/** Sizes of the slabs for log entries. */
const LOG_SLABS: SlabSizes = {
  maxBytes: 64 * 1024,
  maxShared: 4 * 1024,
};

/** Maximum length of a client id. */
export const MAX_CLIENT_LENGTH: number = 128;

const CLIENT_ID = /^[\x20-\x7e]{1,128}$/;

/** Returns true for a client id: 1 to 128 printable ASCII characters. */
export function isClientId(client: unknown): client is string {
  return typeof client === "string" && CLIENT_ID.test(client);
}

/** Returns true if `sequence` is a valid sequence: a safe integer ≥ 0. */
export function isSequence(sequence: unknown): sequence is number {
  return typeof sequence === "number" && Number.isSafeInteger(sequence) &&
    sequence >= 0;
}

/** Encodes commands into entries and decodes them again. */
export class CommandCodec<C> {
  readonly #parse: (input: unknown) => C;
  /** Buffers for encoded entries, which stay in the log. */
  readonly #encoded = new Slab(LOG_SLABS);

  /** True if decoded commands may share their bytes with the log. */
  readonly #isSharing: boolean;

  /**
   * Creates a codec for the commands that `schema` accepts.
   *
   * @param isSharing See `copiesBytes` of `StateMachine`. Default: `false`.
   */
  constructor(schema: Schema<C>, isSharing: boolean = false) {
    this.#parse = parserOf(schema);
    this.#isSharing = isSharing;
  }

  /**
   * Validates a command and encodes it, with a session if given. The returned
   * bytes never change afterwards.
   *
   * @throws {RaftError} `invalidCommand` with outcome `notAppended`, if the
   * schema refuses the command, if the session is malformed, or if the parsed
   * command is not plain data and would change in transit.
   */
  encode(command: C, session?: SessionRef): Uint8Array {
    let checked: C;
    try {
      checked = this.#parse(command);
    } catch (cause) {
      throw invalidCommand(describeRefusal(cause), cause);
    }
    let data: Uint8Array;
    try {
      data = this.#encoded.copy(encodeCborBriefly([checked]));
    } catch (cause) {
      throw invalidCommand(
        cause instanceof NotPlainError
          // Skip the first item of the path, which is the command's position in
          // the array.
          ? `${
            describePlace(cause.path.slice(1))
          } is ${cause.what}, expected ` +
            `plain data`
          : describeRefusal(cause),
        cause,
      );
    }
    return session === undefined ? data : withSession(data, session);
  }

  /**
   * Decodes the command of an entry. By default, the command shares no memory
   * with `data`, which the log, other members and the storage still read (H121).
   * Its byte fields are plain `Uint8Array`s on the leader and on followers
   * (H127).
   *
   * The schema does not check the command again, because all members must apply
   * the same committed commands.
   *
   * @throws {RaftError} `unsupportedFormat` if a later version wrote the entry.
   * @throws {Error} If the entry is malformed.
   */
  decode(data: Uint8Array): DecodedEntry {
    // The parts of a `Buffer` would be `Buffer`s too.
    const bytes = new Uint8Array(data.buffer, data.byteOffset, data.length);
    const array = this.#isSharing ? decodeCbor(bytes) : decodeOwnCbor(bytes);
    return partsOf(array);
  }
}

/**
 * Decodes an entry without knowing its state machine. The result shares memory
 * with `data`.
 *
 * @throws The errors of {@linkcode CommandCodec.decode}.
 */
export function decodeEntry(data: Uint8Array): DecodedEntry {
  return partsOf(decodeCbor(data));
}

/** Splits the decoded array of an entry into its parts. */
function partsOf(array: unknown): DecodedEntry {
  if (!Array.isArray(array)) {
    throw new Error("Cannot decode a command: it is not a CBOR array");
  }
  if (array.length === 1) {
    return { session: undefined, command: array[0] };
  }
  if (array.length === 2) return { note: noteFrom(array) };
  if (array.length > 4) {
    throw writtenLater(`its array has ${array.length} items`);
  }
  const [client, sequence] = array;
  if (!isClientId(client) || !isSequence(sequence)) {
    throw new Error("Cannot decode a command: its session is malformed");
  }
  if (array.length === 3) {
    return { session: { client, sequence }, command: array[2] };
  }
  const [, , origin, command] = array;
  if (!isSequence(origin)) {
    throw new Error("Cannot decode a command: its origin is malformed");
  }
  return { session: { client, sequence, origin }, command };
}

/**
 * Returns true if a correct member could have forwarded an entry to the leader.
 * The leader must not append any other entry: an entry that no member can decode
 * would stop all of them.
 *
 * Does not check the command against the schema. During an upgrade, the schema
 * of the sender may accept more than the schema of the leader.
 */
export function isForwardable(data: Uint8Array, from: MemberId): boolean {
  try {
    const { note } = partsOf(decodeCbor(data));
    // A member reports only the checksum of its own state. Only leaders propose
    // to activate features.
    return note?.type === "checksum"
      ? note.member === from
      : note?.type !== "features";
  } catch {
    return false;
  }
}

/**
 * Adds a session to an encoded command that has none. This lets a caller send
 * the same bytes again, even if the command object has changed since.
 *
 * @throws {RaftError} `invalidCommand` with outcome `notAppended`, if the
 * session is malformed.
 */
export function withSession(
  data: Uint8Array,
  session: SessionRef,
): Uint8Array {
  assertSession(session);
  const { client, sequence, origin = 0 } = session;
  const start = encodeCborBriefly([client, sequence, origin]);
  // Both arrays have fewer than 24 items, so their head is a single byte that
  // contains the length.
  const entry = new Uint8Array(start.length + data.length - 1);
  entry.set(start);
  entry[0] = (start[0] ?? 0) + 1;
  entry.set(data.subarray(1), start.length);
  return entry;
}

/** Encodes a note as an entry. */
export function encodeNote(note: Note): Uint8Array {
  return copyBytes(encodeCborBriefly([NOTE[note.type], contentOf(note)]));
}

function contentOf(note: Note): unknown {
  switch (note.type) {
    case "limits":
      return limitsToArray(note.limits);
    case "result":
      return [note.client, note.sequence, note.result];
    case "skip":
      return note.count;
    case "check":
      return null;
    case "checksum":
      return [note.index, note.member, note.checksum, ...note.copiedFrom];
    case "clear":
      return note.client;
    case "features":
      return note.names;
    case "compare":
      return [note.member, note.other];
    case "blocks":
      return [note.index, note.checksums];
    case "items":
      return [note.index, note.from, note.items];
  }
}

function noteFrom([type, content]: readonly unknown[]): Note {
  if (isSequence(type) && type > LAST_NOTE) {
    throw writtenLater(`it is a note of type ${type}`);
  }
  if (type === NOTE.limits && Array.isArray(content)) {
    return { type: "limits", limits: limitsFromArray(content) };
  }
  if (type === NOTE.result && Array.isArray(content)) {
    const [client, sequence, result] = content;
    if (
      isClientId(client) && isSequence(sequence) && result instanceof Uint8Array
    ) return { type: "result", client, sequence, result: copyBytes(result) };
  }
  if (type === NOTE.skip && isSequence(content)) {
    return { type: "skip", count: content };
  }
  if (type === NOTE.check && content === null) return { type: "check" };
  if (type === NOTE.checksum && Array.isArray(content)) {
    const [index, member, checksum, ...copiedFrom] = content;
    if ([index, member, checksum, ...copiedFrom].every(isSequence)) {
      return { type: "checksum", index, member, checksum, copiedFrom };
    }
  }
  if (type === NOTE.clear && isClientId(content)) {
    return { type: "clear", client: content };
  }
  if (type === NOTE.features) {
    return { type: "features", names: parseFeatures(content) };
  }
  if (type === NOTE.compare && Array.isArray(content)) {
    const [member, other] = content;
    if (isSequence(member) && isSequence(other)) {
      return { type: "compare", member, other };
    }
  }
  if (type === NOTE.blocks && Array.isArray(content)) {
    const [index, checksums] = content;
    if (
      isSequence(index) && Array.isArray(checksums) &&
      checksums.every(isSequence)
    ) return { type: "blocks", index, checksums };
  }
  if (type === NOTE.items && Array.isArray(content)) {
    const [index, from, items] = content;
    if (
      isSequence(index) && isSequence(from) && Array.isArray(items) &&
      items.every(isItem)
    ) return { type: "items", index, from, items };
  }
  throw new Error("Cannot decode a log entry: it is malformed");
}

/** Returns the error for a form that this version does not know. */
function writtenLater(what: string): RaftError {
  return new RaftError(
    "unsupportedFormat",
    `Cannot decode a log entry: a later version of Balsa wrote it (${what})`,
  );
}

function isItem(item: unknown): item is [key: string, checksum: number] {
  return Array.isArray(item) && typeof item[0] === "string" &&
    isSequence(item[1]);
}

/**
 * Checks a client id.
 *
 * @throws {RaftError} `invalidCommand` with outcome `notAppended`.
 */
export function assertClientId(client: string): void {
  if (isClientId(client)) return;
  throw invalidCommand(
    `the client id must be 1 to ${MAX_CLIENT_LENGTH} printable ASCII ` +
      `characters, not ${JSON.stringify(String(client).slice(0, 200))}`,
  );
}

function assertSession({ client, sequence }: SessionRef): void {
  assertClientId(client);
  if (!isSequence(sequence)) {
    throw invalidCommand(
      `the sequence must be a safe integer ≥ 0, not ${describeFound(sequence)}`,
    );
  }
}

function invalidCommand(what: string, cause?: unknown): RaftError {
  return new RaftError("invalidCommand", `Cannot propose a command: ${what}`, {
    outcome: "notAppended",
    ...(cause === undefined ? {} : { cause }),
  });
}

/**
 * Describes an error of a schema in one line. Schema libraries add a list of
 * issues to their errors.
 */
function describeRefusal(cause: unknown): string {
  return cause instanceof Error && "issues" in cause &&
      Array.isArray(cause.issues)
    ? cause.issues.slice(0, 3).map(describeIssue).join("; ")
    : messageOf(cause);
}

function describeIssue(
  issue: { path?: unknown; message?: unknown },
): string {
  const path = Array.isArray(issue.path) ? issue.path.map(String) : [];
  return path.length === 0
    ? String(issue.message)
    : `${path.join(".")}: ${String(issue.message)}`;
}
