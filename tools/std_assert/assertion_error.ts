/** Thrown by every failed assertion. */
export class AssertionError extends Error {
  override name: string = "AssertionError";
}

/** Returns an error whose message is the caller's note, then the problem. */
export function failure(
  problem: string,
  note: string | undefined,
  options?: ErrorOptions,
): AssertionError {
  return new AssertionError(note ? `${note}\n${problem}` : problem, options);
}
