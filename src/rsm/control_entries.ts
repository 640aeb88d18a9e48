/**
 * Control entries: log entries that the library writes for itself. They reach
 * the log like commands, as the CBOR array `[type code, content]`.
 *
 * @module
 */
import * as z from "zod/mini";
import { encodeCbor } from "../codec/cbor.ts";
import { upgradeFence } from "../codec/format_1.ts";
import { newerFormat } from "../codec/minor_release.ts";
import { parseWith } from "../codec/parse.ts";
import { copyBytes, startsWith } from "../util/bytes.ts";
import { BYTE_ARRAY } from "../codec/bytes_schema.ts";
import {
  actionError,
  type ProposalOutcome,
  type RaftError,
} from "../contracts/errors.ts";
import type { LogIndex, MemberId } from "../core/types.ts";
import { clip } from "../util/clip.ts";
import {
  limitsFromArray,
  limitsToArray,
  type SessionLimits,
} from "./limits.ts";
import {
  isClientId,
  sessionFromTuple,
  type SessionRef,
  sessionToTuple,
} from "./session_ref.ts";

/**
 * The control entries that change the session table or its results.
 */
export type SessionControlEntry =
  | {
    /** Limits that apply to the session table from this entry on. */
    readonly type: "limits";
    readonly limits: SessionLimits;
  }
  | {
    /** The result of an earlier command, see `MachineRunner.resultEntry`. */
    readonly type: "result";
    readonly session: SessionRef;
    readonly result: Uint8Array;
  }
  | {
    /**
     * The group refuses this client from now on, see `RaftGroup.clearClient`.
     */
    readonly type: "clear";
    readonly client: string;
  }
  | {
    /**
     * Drops idle sessions because a host is short of memory. See
     * `Sessions.forget`.
     */
    readonly type: "forget";
    readonly through: LogIndex;
  };

/** All members have declared at least this `commandVersion`. */
export interface VersionEntry {
  readonly type: "version";
  readonly version: number;
}

/**
 * Written to the log after the group was restored from an earlier state. The
 * next `count` revisions may already have been used, so the machines skip them.
 * See `skipRevisions` of `MachineHooks`. The entry also begins a new history.
 */
export interface SkipEntry {
  readonly type: "skip";
  /** A safe integer ≥ 0. */
  readonly count: number;
  /** Set for a clone that must not run the original's timers and tasks. */
  readonly dropsTimers?: boolean | undefined;
}

/** Why a group has ended: the catalog deletes it, or moves it to another cluster. */
export type Fence = "deletion" | "move";

/**
 * Ends the group: members stop applying commands and answering queries.
 * Replication continues so that the fence reaches every member. The first fence
 * of a group decides why it has ended.
 */
export interface FenceEntry {
  readonly type: "fence";
  readonly fence: Fence;
}

/** The group's name in its catalog, in case the catalog loses that entry. */
export interface NameEntry {
  readonly type: "name";
  readonly name: string;
}

/** Returns the error for a call to a group that has ended. */
export function fenceError(
  fence: Fence,
  action: string,
  outcome?: ProposalOutcome,
): RaftError {
  // Both codes are retryable, because a new group may soon replace this one under
  // the same name.
  const [code, reason] = fence === "move"
    ? ["groupMoving", "the group is moving to another cluster"] as const
    : ["stopped", "the group is being deleted or replaced"] as const;
  return actionError(code, `Cannot ${action}`, reason, { outcome });
}

/**
 * Drops all stored results. As a log entry, it ensures that no later snapshot of
 * any member contains them.
 */
export interface PurgeEntry {
  readonly type: "purge";
}

/** Makes every member compute the checksum of its state at this entry. */
export interface CheckEntry {
  readonly type: "check";
}

/**
 * Reports the checksum that `member` computed for the {@linkcode CheckEntry} at
 * `index`.
 */
export interface ChecksumEntry {
  readonly type: "checksum";
  readonly index: LogIndex;
  readonly member: MemberId;
  /** An unsigned 32-bit integer. */
  readonly checksum: number;
  /**
   * The members whose snapshots this state derives from. Cleared once a
   * checksum comparison confirms the state.
   */
  readonly copiedFrom: readonly MemberId[];
}

/**
 * The error codes with which a leader can refuse a request. The list is part of the
 * log's format, so other codes are stored as `machineFailed`.
 */
const REFUSAL_CODES = [
  "invalidCommand",
  "machineFailed",
  "outdated",
  "rechecking",
  "tooLarge",
  "tooSlow",
  "keyReused",
  "tooManyKeys",
  "unknownCommand",
  "unsupported",
  "storeFull",
] as const;

/** Longest message of a refused request, in UTF-16 code units. */
const MAX_MESSAGE_LENGTH = 1_000;

/**
 * Placeholders for requests that the leader has not executed, see
 * `speculation.ts`. They do not use up the sequence of a session.
 */
export type UnexecutedEntry =
  | {
    /** The proposer sends the request again. */
    readonly type: "deferred";
  }
  | {
    /** The proposer rejects the call. */
    readonly type: "leaderRefused";
    readonly code: (typeof REFUSAL_CODES)[number];
    readonly message: string;
  };

export function refusalEntry({ code, message }: RaftError): UnexecutedEntry {
  return {
    type: "leaderRefused",
    code: REFUSAL_CODES.find((known) => known === code) ?? "machineFailed",
    message: clip(message, MAX_MESSAGE_LENGTH),
  };
}

/** An entry that the library writes for itself. No machine applies it. */
export type ControlEntry =
  | SessionControlEntry
  | VersionEntry
  | SkipEntry
  | FenceEntry
  | NameEntry
  | PurgeEntry
  | CheckEntry
  | ChecksumEntry
  | UnexecutedEntry;

/** The type codes in the log. They must never change. */
const CODES = {
  limits: 1,
  result: 2,
  skip: 3,
  check: 4,
  checksum: 5,
  clear: 6,
  deferred: 7,
  leaderRefused: 8,
  fence: 9,
  version: 10,
  purge: 11,
  forget: 12,
  name: 13,
} as const;

const count = z.int().check(z.minimum(0));
const client = z.string().check(z.refine(isClientId));

const counts = z.array(count);
const result = z.tuple([z.array(z.unknown()).check(z.length(4)), BYTE_ARRAY]);
const report = z.tuple([count, count, count], count);
const version = z.int().check(z.minimum(2));
const skip = z.union([count, z.tuple([count, z.literal(true)])]);
export const FENCE: z.ZodMiniType<Fence> = z.pipe(
  z.transform(upgradeFence),
  z.enum(["deletion", "move"]),
);
const nothing = z.null();
const refusal = z.tuple([z.enum(REFUSAL_CODES), z.string()]);

const TYPES = Object.keys(CODES) as ControlEntry["type"][];

export function encodeControlEntry(entry: ControlEntry): Uint8Array {
  return encodeCbor([CODES[entry.type], toContent(entry)]);
}

/** Returns true if the data of a log entry is a {@linkcode SkipEntry}. */
export function isSkipEntry(data: Uint8Array): boolean {
  // A count of 0 takes one byte, and all skip entries share the bytes before it.
  const prefix = encodeControlEntry({ type: "skip", count: 0 }).subarray(0, -1);
  return startsWith(data, prefix);
}

/**
 * Returns the control entry that a decoded array describes.
 *
 * @throws {RaftError} `unsupportedFormat` if its type or content is unknown. The
 * log has checksums, so a later version must have written it.
 */
export function parseControlEntry(
  [code, content]: readonly unknown[],
): ControlEntry {
  const type = TYPES.find((type) => CODES[type] === code);
  if (type === undefined) {
    throw newerFormatError(`it is a control entry of type ${code}`);
  }
  try {
    return fromContent(type, content);
  } catch {
    throw newerFormatError(`its ${type} entry has unknown content`);
  }
}

/** Returns the error for a form of entry that this version does not know. */
export function newerFormatError(what: string): RaftError {
  return newerFormat("Cannot decode a log entry", what);
}

function toContent(entry: ControlEntry): unknown {
  switch (entry.type) {
    case "limits":
      return limitsToArray(entry.limits);
    case "result":
      return [sessionToTuple(entry.session), entry.result];
    case "skip":
      return entry.dropsTimers ? [entry.count, true] : entry.count;
    case "fence":
      return entry.fence;
    case "name":
      return entry.name;
    case "check":
    case "deferred":
    case "purge":
      return null;
    case "checksum":
      return [entry.index, entry.member, entry.checksum, ...entry.copiedFrom];
    case "clear":
      return entry.client;
    case "forget":
      return entry.through;
    case "version":
      return entry.version;
    case "leaderRefused":
      return [entry.code, entry.message];
  }
}

/** The inverse of {@linkcode toContent}. Throws if the content is malformed. */
function fromContent(
  type: ControlEntry["type"],
  content: unknown,
): ControlEntry {
  switch (type) {
    case "limits":
      return { type, limits: limitsFromArray(parseWith(counts, content)) };
    case "result": {
      const [tuple, bytes] = parseWith(result, content);
      return {
        type,
        session: sessionFromTuple(tuple),
        result: copyBytes(bytes),
      };
    }
    case "skip": {
      const parsed = parseWith(skip, content);
      return typeof parsed === "number"
        ? { type, count: parsed }
        : { type, count: parsed[0], dropsTimers: true };
    }
    case "fence":
      return { type, fence: parseWith(FENCE, content) };
    case "name":
      return { type, name: parseWith(z.string(), content) };
    case "check":
    case "deferred":
    case "purge":
      parseWith(nothing, content);
      return { type };
    case "checksum": {
      const [index, member, checksum, ...copiedFrom] = parseWith(
        report,
        content,
      );
      return { type, index, member, checksum, copiedFrom };
    }
    case "clear":
      return { type, client: parseWith(client, content) };
    case "forget":
      return { type, through: parseWith(count, content) };
    case "version":
      return { type, version: parseWith(version, content) };
    case "leaderRefused": {
      const [code, message] = parseWith(refusal, content);
      return { type, code, message };
    }
  }
}
