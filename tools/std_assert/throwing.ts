import { failure } from "./assertion_error.ts";

/** An error class, which may be abstract. */
// deno-lint-ignore no-explicit-any -- classes take any arguments
export type ErrorConstructorLike<E> = abstract new (...args: any[]) => E;

interface Wanted<E> {
  readonly type: ErrorConstructorLike<E> | undefined;
  readonly includes: string | undefined;
  readonly note: string | undefined;
}

/**
 * Fails unless the value is an error of the given class with the given text.
 */
export function assertIsError<E extends Error = Error>(
  error: unknown,
  type?: ErrorConstructorLike<E>,
  pattern?: string | RegExp,
  note?: string,
): asserts error is E {
  checkError(error, {
    type,
    includes: typeof pattern === "string" ? pattern : undefined,
    note,
  });
  if (pattern instanceof RegExp && !pattern.test(messageOf(error))) {
    throw failure(
      `The message has no match for ${pattern}:\n${messageOf(error)}`,
      note,
    );
  }
}

/** Fails unless the function throws. Returns the thrown value. */
export function assertThrows(fn: () => unknown, note?: string): unknown;
/** Fails unless the function throws the given error. Returns the error. */
export function assertThrows<E extends Error = Error>(
  fn: () => unknown,
  type: ErrorConstructorLike<E>,
  text?: string,
  note?: string,
): E;
export function assertThrows<E extends Error = Error>(
  fn: () => unknown,
  typeOrNote?: ErrorConstructorLike<E> | string,
  text?: string,
  note?: string,
): unknown {
  const wanted = readWanted(typeOrNote, text, note);
  try {
    fn();
  } catch (error) {
    checkThrown(error, wanted);
    return error;
  }
  throw failure("The function returned instead of throwing", wanted.note);
}

/** Fails unless the promise rejects. Resolves with the reason. */
export function assertRejects(
  fn: () => PromiseLike<unknown>,
  note?: string,
): Promise<unknown>;
/**
 * Fails unless the promise rejects with the given error. Resolves with the
 * error.
 */
export function assertRejects<E extends Error = Error>(
  fn: () => PromiseLike<unknown>,
  type: ErrorConstructorLike<E>,
  text?: string,
  note?: string,
): Promise<E>;
export async function assertRejects<E extends Error = Error>(
  fn: () => PromiseLike<unknown>,
  typeOrNote?: ErrorConstructorLike<E> | string,
  text?: string,
  note?: string,
): Promise<unknown> {
  const wanted = readWanted(typeOrNote, text, note);
  let promise: PromiseLike<unknown>;
  try {
    promise = fn();
  } catch (error) {
    throw failure(
      "The function threw before it returned a promise",
      wanted.note,
      { cause: error },
    );
  }
  try {
    await promise;
  } catch (error) {
    checkThrown(error, wanted);
    return error;
  }
  throw failure("The promise resolved instead of rejecting", wanted.note);
}

function readWanted<E>(
  typeOrNote: ErrorConstructorLike<E> | string | undefined,
  includes: string | undefined,
  note: string | undefined,
): Wanted<E> {
  return typeof typeOrNote === "string"
    ? { type: undefined, includes: undefined, note: typeOrNote }
    : { type: typeOrNote, includes, note };
}

/** Without a class, any thrown value passes, as in `@std/assert`. */
function checkThrown<E>(error: unknown, wanted: Wanted<E>): void {
  if (wanted.type !== undefined) checkError(error, wanted);
}

function checkError<E>(error: unknown, wanted: Wanted<E>): void {
  if (!(error instanceof Error)) {
    throw failure("The thrown value is not an Error", wanted.note, {
      cause: error,
    });
  }
  if (wanted.type !== undefined && !(error instanceof wanted.type)) {
    throw failure(
      `The error has the class ${error.constructor.name}, not ${wanted.type.name}:\n${error.message}`,
      wanted.note,
      { cause: error },
    );
  }
  if (
    wanted.includes !== undefined && !error.message.includes(wanted.includes)
  ) {
    throw failure(
      `The message lacks "${wanted.includes}":\n${error.message}`,
      wanted.note,
      { cause: error },
    );
  }
}

function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
