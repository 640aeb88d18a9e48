/**
 * The encoding of command entries. An entry is a CBOR array, and its length
 * determines its form:
 *
 * - `[command]`: applied whenever it is committed.
 * - `[client, nonce, sequence, afterIndex, command]`: applied only once, see
 *   {@linkcode SessionRef}.
 * - `[session or null, digest, [effect]]`: a request that the leader has
 *   executed. The last array is empty if the session table refuses the request
 *   or has already seen it.
 * - `[type, content]`: a {@linkcode ControlEntry}, which is not a command.
 *
 * In a forwarded entry, the header of `src/codec/request_header.ts` may precede
 * the array.
 *
 * All other lengths are refused, so a later version can define a new form with
 * another length. A member that does not know the form then stops instead of
 * misreading it. `tests/unit/rsm/command_codec_test.ts` checks the exact bytes.
 *
 * @module
 */
import { DEFAULT_RULES, type ValueRules } from "../codec/cbor_writer.ts";
import { internalsOf } from "../contracts/machine_internals.ts";
import {
  describeRefusal,
  type Schema,
  toParser,
} from "../contracts/state_machine.ts";
import {
  decodeCbor,
  decodeOwnCbor,
  encodeCborBorrowed,
} from "../codec/cbor.ts";
import { hasTooManyItems } from "../codec/cbor_scan.ts";
import type { MemberId } from "../core/types.ts";
import { messageOf, RaftError } from "../contracts/errors.ts";
import type { NamedCall } from "../contracts/named_calls.ts";
import { clip } from "../util/clip.ts";
import { describeFound } from "../util/describe_value.ts";
import {
  readRequestHeader,
  withoutRequestHeader,
  withRequestHeader,
} from "../codec/request_header.ts";
import { deepCopy, withBorrowedCopy } from "../codec/deep_copy.ts";
import { Slab, type SlabSizes } from "../codec/slab.ts";
import {
  type ControlEntry,
  encodeControlEntry,
  newerFormatError,
  parseControlEntry,
  refusalEntry,
} from "./control_entries.ts";
import {
  isClientId,
  isSequence,
  MAX_CLIENT_LENGTH,
  sessionFromTuple,
  type SessionRef,
  sessionToTuple,
} from "./session_ref.ts";
import { invalidCommand, toCommandError } from "../codec/command_errors.ts";
import { containsBuffer, isBuffer, LOSSLESS } from "../codec/value_loss.ts";
import { checkSize, MAX_VALUE_BYTES, MAX_VALUES } from "../codec/value_size.ts";

/** Identifies the request that a leader executed to produce an effect. */
export interface ExecutedRequest {
  readonly session: SessionRef | undefined;
  /** Digest of the request, which a retry shares even if its effect differs. */
  readonly digest: number;
}

/** The content of an entry: a command, an effect or a control entry. */
export type DecodedEntry =
  | {
    readonly session: SessionRef | undefined;
    /** The effect, if `executed` is set. */
    readonly command: unknown;
    readonly executed?: {
      readonly digest: number;
      readonly hasEffect: boolean;
    };
    readonly control?: undefined;
  }
  | {
    readonly executed?: undefined;
    readonly session?: undefined;
    readonly command?: undefined;
    readonly control: ControlEntry;
  };

/** The slabs are small, because even an idle group retains its current one. */
const LOG_SLABS: SlabSizes = {
  maxBytes: 16 * 1024,
  maxShared: 4 * 1024,
};

/** A schema may pass a `Buffer` through, but must not promise one to `apply`. */
const NO_BUFFERS: ValueRules = {
  ...DEFAULT_RULES,
  findFault: (value) =>
    isBuffer(value)
      ? "a Buffer that the schema creates (return new Uint8Array(bytes))"
      : undefined,
};

export class CommandCodec<C> {
  readonly #parse: (input: unknown) => C;
  /** Buffers for encoded entries, which stay in the log. */
  readonly #encoded = new Slab(LOG_SLABS);

  /** True if decoded commands may share their bytes with the log. */
  readonly #isSharing: boolean;
  /** True if the schema must also accept the commands in the log. */
  readonly #checksLog: boolean;
  /** True if the schema has a lower limit, which is the one to report. */
  readonly #limitsInput: boolean;

  constructor(machine: { readonly command: Schema<C> }) {
    const internals = internalsOf(machine);
    this.#parse = toParser(machine.command);
    this.#limitsInput = internals.defined !== undefined;
    this.#isSharing = internals.copiesBytes;
    this.#checksLog = !internals.effects && !internals.checksCommands;
  }

  /**
   * Validates a command and encodes it, with a session if given. The returned
   * bytes never change afterwards.
   *
   * @throws {RaftError} `invalidCommand` with outcome `notAppended`, if the
   * schema refuses the command or its own output, if the session is malformed, or
   * if the parsed command is not plain data and would change in transit.
   * `tooLarge` if it cannot fit in `maxBytes`, or has too many values.
   */
  encode(
    command: C,
    session?: SessionRef,
    maxBytes: number = MAX_VALUE_BYTES,
  ): Uint8Array {
    let data: Uint8Array;
    try {
      if (!this.#limitsInput) checkSize(command, maxBytes, MAX_VALUES);
      const checked = this.#parse(command);
      checkSize(checked, maxBytes, MAX_VALUES);
      // Only the built-in machines share bytes, and they expect no subclass.
      const rules = this.#isSharing ? DEFAULT_RULES : LOSSLESS;
      data = this.#encoded.copy(encodeCborBorrowed([checked], Infinity, rules));
      if (!this.#isSharing && containsBuffer(checked)) {
        const reparsed = this.#parse(deepCopy(checked));
        encodeCborBorrowed([reparsed], Infinity, NO_BUFFERS);
      }
    } catch (cause) {
      throw toCommandError(cause);
    }
    // Refuse a command that would fail validation on apply and stop every
    // member.
    const refusal = this.#findEncodedRefusal(data);
    if (refusal !== undefined) {
      throw invalidCommand(
        `the schema refuses its own output (${refusal}). It must accept that output, because members validate the log with the same schema. Transform the input before you propose it`,
      );
    }
    return session === undefined ? data : this.withSession(data, session);
  }

  /**
   * Adds a session to an encoded command that has none. This lets a caller send
   * the same bytes again, even if the command object has changed since.
   *
   * @throws {RaftError} `invalidCommand` with outcome `notAppended`, if the
   * session is malformed.
   */
  withSession(
    data: Uint8Array,
    session: SessionRef,
  ): Uint8Array {
    assertSession(session);
    const start = encodeCborBorrowed(sessionToTuple(session), Infinity);
    // Both arrays have fewer than 24 items, so their head is a single byte that
    // contains the length.
    const entry = this.#encoded.allocate(start.length + data.length - 1);
    entry.set(start);
    entry[0] = (start[0] ?? 0) + 1;
    entry.set(data.subarray(1), start.length);
    return entry;
  }

  /**
   * Encodes a batch of calls that {@linkcode encode} has validated.
   *
   * @throws {RaftError} Like {@linkcode withSession}.
   */
  encodeBatch(batch: NamedCall, session: SessionRef): Uint8Array {
    assertSession(session);
    const entry = [...sessionToTuple(session), batch];
    return this.#encoded.copy(encodeCborBorrowed(entry, Infinity));
  }

  /**
   * Returns why the schema refuses a decoded command, or `undefined` if it is
   * safe to apply.
   */
  findRefusal(command: unknown): string | undefined {
    if (!this.#checksLog) return undefined;
    try {
      // The schema may change its input.
      if (this.#isSharing) this.#parse(deepCopy(command, (bytes) => bytes));
      else withBorrowedCopy(command, this.#parse);
      return undefined;
    } catch (cause) {
      return describeRefusal(cause);
    }
  }

  #findEncodedRefusal(data: Uint8Array): string | undefined {
    if (!this.#checksLog) return undefined;
    const { command, control } = parseEntry(decodeCbor(cborPayload(data)));
    return control === undefined ? this.findRefusal(command) : undefined;
  }

  /**
   * Returns the entries that a leader appends for forwarded commands, refusing
   * those that its schema refuses.
   */
  screen(entries: readonly Uint8Array[]): readonly Uint8Array[] {
    return entries.map((data) => {
      const refusal = this.#findEncodedRefusal(data);
      if (refusal === undefined) return data;
      const entry = encodeControlEntry(
        refusalEntry(
          new RaftError(
            "unknownCommand",
            `Cannot propose a command: the leader runs another release, whose schema refuses it (${refusal})`,
          ),
        ),
      );
      return inheritHeader(data, entry);
    });
  }

  /**
   * Encodes the entry for a request that the leader has executed.
   *
   * @throws {NotPlainError} If the effect is not plain data.
   */
  encodeExecuted(
    request: ExecutedRequest,
    effects: readonly [] | readonly [effect: unknown],
  ): Uint8Array {
    return this.#encoded.copy(encodeExecutedBorrowed(request, effects));
  }

  /**
   * Decodes the command of an entry. By default, the command shares no memory
   * with `data`, which the log, other members and the storage still read (H121).
   * Its byte fields are plain `Uint8Array`s on the leader and on followers
   * (H127).
   *
   * The command does not pass through the schema, because all members must apply
   * the same value.
   *
   * @throws {RaftError} `unsupportedFormat` if a later version wrote the entry.
   * @throws {Error} If the entry is malformed.
   */
  decode(data: Uint8Array): DecodedEntry {
    return this.#isSharing
      ? parseEntry(decodeCbor(cborPayload(data)))
      : this.decodeOwn(data);
  }

  /** Like {@linkcode decode}, but never shares memory with `data`. */
  decodeOwn(data: Uint8Array): DecodedEntry {
    return parseEntry(decodeOwnCbor(withoutRequestHeader(data)));
  }
}

/**
 * Returns the CBOR of an entry as a plain `Uint8Array`, because slices of a
 * `Buffer` would be `Buffer`s too.
 */
function cborPayload(data: Uint8Array): Uint8Array {
  const { buffer, byteOffset, length } = withoutRequestHeader(data);
  return new Uint8Array(buffer, byteOffset, length);
}

/** Returns the size of a request's entry without its effect. */
export function entryOverhead(request: ExecutedRequest): number {
  return encodeExecutedBorrowed(request, []).length;
}

function encodeExecutedBorrowed(
  { digest, session }: ExecutedRequest,
  effects: readonly unknown[],
): Uint8Array {
  const tuple = session === undefined ? null : sessionToTuple(session);
  return encodeCborBorrowed([tuple, digest, effects], Infinity);
}

/**
 * Decodes an entry without knowing its state machine. The result shares memory
 * with `data`.
 *
 * @throws The errors of {@linkcode CommandCodec.decode}.
 */
export function decodeEntry(data: Uint8Array): DecodedEntry {
  return parseEntry(decodeCbor(withoutRequestHeader(data)));
}

/**
 * Copies the request header, if any, to the entry that replaces the request.
 */
export function inheritHeader(
  request: Uint8Array,
  entry: Uint8Array,
): Uint8Array {
  const header = readRequestHeader(request);
  return header === undefined ? entry : withRequestHeader(entry, header);
}

function parseEntry(array: unknown): DecodedEntry {
  if (!Array.isArray(array) || array.length === 0) {
    throw new Error(
      "Cannot decode a command: it is not a non-empty CBOR array",
    );
  }
  if (array.length === 1) {
    return { session: undefined, command: array[0] };
  }
  if (array.length === 2) return { control: parseControlEntry(array) };
  if (array.length === 3) return parseExecuted(array);
  if (array.length === 5) {
    return { session: sessionFromTuple(array), command: array[4] };
  }
  throw newerFormatError(`its array has ${array.length} items`);
}

function parseExecuted(
  [session, digest, effects]: readonly unknown[],
): DecodedEntry {
  if (
    !isSequence(digest) || !Array.isArray(effects) || effects.length > 1 ||
    session !== null && !(Array.isArray(session) && session.length === 4)
  ) throw newerFormatError("its effect has unknown content");
  return {
    session: session === null ? undefined : sessionFromTuple(session),
    command: effects[0],
    executed: { digest, hasEffect: effects.length === 1 },
  };
}

/** Only a leader writes the control entries of these types. */
const LEADER_ONLY: ReadonlySet<ControlEntry["type"]> = new Set(
  ["leaderRefused", "deferred", "version"] as const,
);

/**
 * Returns true if a correct member could have forwarded an entry to the leader.
 * The leader must not append any other entry: an entry that no member can decode
 * would stop all of them, and one with too many items would block them.
 *
 * Does not check the command against the schema. During an upgrade, the schema
 * of a correct sender may accept more than the schema of the leader.
 */
export function isForwardable(data: Uint8Array, from: MemberId): boolean {
  // A forged header would make another member mistake the entry for its own
  // request.
  if ((readRequestHeader(data)?.member ?? from) !== from) return false;
  try {
    if (hasTooManyItems(withoutRequestHeader(data))) return false;
    const { control, executed } = decodeEntry(data);
    if (control === undefined) return executed === undefined;
    // A member reports only the checksum of its own state.
    return control.type === "checksum"
      ? control.member === from
      : !LEADER_ONLY.has(control.type);
  } catch {
    return false;
  }
}

/** @throws {RaftError} `invalidCommand` with outcome `notAppended`. */
export function assertClientId(client: string): void {
  if (isClientId(client)) return;
  throw invalidCommand(
    `the client id must be 1 to ${MAX_CLIENT_LENGTH} printable ASCII ` +
      `characters, not ${JSON.stringify(clip(messageOf(client), 200))}`,
  );
}

function assertSession({ afterIndex, client, sequence }: SessionRef): void {
  assertClientId(client);
  if (!isSequence(sequence)) {
    throw invalidCommand(
      `the sequence must be a safe integer ≥ 0, not ${describeFound(sequence)}`,
    );
  }
  if (afterIndex !== null && !isSequence(afterIndex)) {
    throw invalidCommand(
      `afterIndex must be a safe integer ≥ 0, not ${describeFound(afterIndex)}`,
    );
  }
}
