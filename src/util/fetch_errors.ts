/**
 * Classifies the errors of failed requests.
 *
 * @module
 */
import { isInstance } from "./realm.ts";

/** A failure in the caller's own environment, which says nothing about a server. */
export class LocalError extends Error {}

/**
 * Returns true if another attempt or another server would not help. A `TypeError`
 * proves nothing, because `fetch` also uses it for network errors.
 */
export function isLocalError(error: unknown): error is Error {
  return error instanceof LocalError || isInstance(error, Error) &&
      ["NotCapable", "RangeError", "ReferenceError"].includes(error.name);
}

/** Returns the cause of an error that says only "fetch failed". */
export function unwrapFetchError(error: unknown): unknown {
  const cause = isInstance(error, TypeError) ? error.cause : undefined;
  return isInstance(cause, Error) && cause.message !== "" ? cause : error;
}
