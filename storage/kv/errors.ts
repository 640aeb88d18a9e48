/**
 * Creates the errors of the key-value storage, which name the affected row.
 *
 * @module
 */
import { failed } from "../common/errors.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import { isInstance } from "../../src/util/realm.ts";

/**
 * Names a row in error messages: the database name and the key in hexadecimal.
 */
export function nameRow(name: string, key: Uint8Array): string {
  return `${name}#${key.toHex()}`;
}

/** Creates the error for a damaged row. */
export function corruption(
  name: string,
  key: Uint8Array,
  what: string,
  cause?: unknown,
): RaftError {
  const file = nameRow(name, key);
  return new RaftError("corrupt", `Cannot read row "${file}": ${what}`, {
    file,
    offset: 0,
    cause,
  });
}

/** Creates the error for a commit that ran out of disk space. */
export function fullError(name: string, cause: unknown): RaftError {
  const error = new Error("The disk is full", { cause });
  return failed(`use "${name}"`, Object.assign(error, { code: "ENOSPC" }));
}

/** True if a commit had no effect because the disk is full. */
export function isFull(error: unknown): boolean {
  if (!isInstance(error, Error)) return false;
  return "code" in error && error.code === "ENOSPC" || isFull(error.cause);
}

/** Creates the error for a database that is open elsewhere. */
export function lockedError(name: string, what: string): RaftError {
  return new RaftError("locked", `Cannot use "${name}": ${what}`, {
    file: name,
  });
}

/** Creates the error for a commit whose guard no longer holds. */
export function fencedError(name: string): RaftError {
  return lockedError(name, "another process has opened it in the meantime");
}

/** Creates the error for a closed engine or storage. */
export function closedError(name: string): RaftError {
  return new RaftError("stopped", `Cannot use "${name}": it was closed`);
}
