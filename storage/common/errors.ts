/**
 * Creates storage errors and classifies file system errors.
 *
 * @module
 */
import {
  isRaftError,
  messageOf,
  RaftError,
} from "../../src/contracts/errors.ts";
import type { GroupId } from "../../src/core/types.ts";

/** A position in a file. */
export interface FileOffset {
  readonly file: string;
  readonly offset: number;
}

/** Creates the error for damaged durable data. */
export function corruption(
  at: FileOffset,
  what: string,
  cause?: unknown,
): RaftError {
  return new RaftError(
    "corrupt",
    `Cannot read "${at.file}" at offset ${at.offset}: ${what}`,
    { ...at, cause },
  );
}

/** Creates the error for a format version that this release cannot read. */
export function unsupported(at: FileOffset, what: string): RaftError {
  return new RaftError(
    "unsupportedFormat",
    `Cannot read "${at.file}" at offset ${at.offset}: ${what}`,
    at,
  );
}

/**
 * Creates the error for a snapshot that could not be stored. Older snapshots
 * are unaffected.
 */
export function snapshotFailed(path: string, cause: unknown): RaftError {
  return new RaftError(
    "snapshotFailed",
    `Cannot store the snapshot "${path}": ${describeIoError(cause)}`,
    { file: path, cause },
  );
}

/**
 * Returns the `code` of a file system error, or `undefined` for other errors.
 */
export function errorCode(error: unknown): string | undefined {
  if (typeof error !== "object" || error === null) return undefined;
  if (!("code" in error) || typeof error.code !== "string") return undefined;
  return error.code;
}

/** Returns true if stored data is damaged, or the disk cannot read it. */
export function isDamage(error: unknown): error is RaftError {
  return isRaftError(error) &&
    (error.code === "corrupt" || errorCode(error.cause) === "EIO");
}

const NO_HANDLE: readonly (string | undefined)[] = ["EMFILE", "ENFILE"];
const SHORTAGES = ["ENOSPC", "EDQUOT", ...NO_HANDLE];

/**
 * True if the process or system ran out of file handles. An fsync that failed
 * this way never reached the disk, so it is safe to retry (H44).
 */
export function isOutOfHandles(error: unknown): boolean {
  return NO_HANDLE.includes(errorCode(error));
}

/**
 * True if the error means that space or file handles ran out, rather than that
 * the disk is broken.
 */
export function isShortage(error: unknown): boolean {
  return SHORTAGES.includes(errorCode(error));
}

/**
 * True if a file could not be created for lack of room or permission. The
 * existing files are as reliable as before.
 */
export function isRefusal(error: unknown): boolean {
  const code = errorCode(error);
  return isShortage(error) || code === "EACCES" || code === "EPERM";
}

/**
 * Wraps a file system or engine error in a `RaftError`. Returns a `RaftError`
 * unchanged.
 */
export function failed(action: string, error: unknown): RaftError {
  if (isRaftError(error)) return error;
  return new RaftError(
    "storageFailed",
    `Cannot ${action}: ${describeIoError(error)}`,
    { cause: error },
  );
}

/** Plain descriptions of common codes. The runtimes' own messages differ. */
const REASONS: Readonly<Record<string, string>> = {
  EACCES: "permission denied",
  EDQUOT: "the disk quota is exceeded",
  EIO: "the disk reports an I/O error",
  EMFILE: "too many files are open",
  ENFILE: "too many files are open",
  ENOSPC: "the disk is full",
  EROFS: "the file system is read-only",
};

/** Describes a file system error with the same wording on all runtimes. */
export function describeIoError(error: unknown): string {
  const code = errorCode(error);
  const reason = code === undefined ? undefined : REASONS[code];
  if (reason !== undefined) return `${reason} (${code})`;
  return messageOf(error);
}

/** Creates the error for using a snapshot writer after it has ended. */
export function writerEnded(): RangeError {
  return new RangeError(
    "Cannot write to the snapshot: it was already committed, suspended or aborted",
  );
}

/** Creates the error for a second snapshot writer of one group. */
export function writerBusy(group: GroupId): RangeError {
  return new RangeError(
    `Cannot write a snapshot of group ${group}: another one is being written`,
  );
}
