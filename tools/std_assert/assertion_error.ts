/** Thrown by every failed assertion. */
export class AssertionError extends Error {
  override name: string = "AssertionError";
}

/** Appends the caller's note to the message, as `@std/assert` does. */
export function withNote(message: string, note: string | undefined): string {
  return note === undefined ? message : `${message}: ${note}`;
}
