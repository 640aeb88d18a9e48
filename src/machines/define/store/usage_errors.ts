/**
 * The errors that Balsa throws at a handler that misuses its state or context,
 * and what a remote caller may learn about them.
 *
 * A message can quote another user's data, so it stays on the servers unless the
 * code that creates the error says otherwise.
 *
 * @module
 */
import { isObject } from "../../../util/is_object.ts";

const PUBLIC_MESSAGE = Symbol("publicMessage");

/**
 * Creates an error that reaches remote callers unchanged. The message may name
 * tables, indexes, types and limits, but no key, value or path within a value.
 */
export function usageError(message: string, Class = TypeError): Error {
  return withPublicMessage(new Class(message), message);
}

/** Gives remote callers a summary in place of a message that quotes data. */
export function withSummary<E>(error: E, summary: string): E {
  return withPublicMessage(error, `${summary}. See the server's log`);
}

/** Gives callers another text in place of a message that quotes data. */
export function withPublicMessage<E>(error: E, value: string): E {
  return Object.defineProperty(error, PUBLIC_MESSAGE, { value });
}

/** Returns `undefined` for the exceptions of an application. */
export function publicMessageOf(thrown: unknown): string | undefined {
  const message = isObject(thrown) ? thrown[PUBLIC_MESSAGE] : undefined;
  return typeof message === "string" ? message : undefined;
}
