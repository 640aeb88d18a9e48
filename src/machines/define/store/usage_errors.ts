/**
 * The errors that Balsa throws at a handler that misuses its state or context,
 * and what a remote caller may learn about them.
 *
 * A message can quote another user's data, so it stays on the servers unless the
 * code that creates the error says otherwise.
 *
 * @module
 */

const publicMessages = new WeakMap<object, string>();

/**
 * Creates an error that reaches remote callers unchanged. The message may name
 * tables, indexes, types and limits, but no key, value or path within a value.
 */
export function usageError(message: string, Class = TypeError): Error {
  const error = new Class(message);
  publicMessages.set(error, message);
  return error;
}

/** Gives remote callers a summary in place of a message that quotes data. */
export function withSummary<E>(error: E, summary: string): E {
  publicMessages.set(error as object, `${summary}. See the server's log`);
  return error;
}

/** Returns `undefined` for the exceptions of an application. */
export function publicMessageOf(thrown: unknown): string | undefined {
  return publicMessages.get(thrown as object);
}
