/**
 * The commands and queries of a machine that has `names`, such as one from
 * `defineMachine`, as they travel between the caller and the machine.
 *
 * @module
 */
import { brandClass } from "../util/brand.ts";

/**
 * A command or query as data. `member.commands.add(5)` proposes
 * `{ name: "add", input: 5 }`.
 */
export type NamedCall<Name = string, Input = unknown, Output = unknown> =
  & {
    /** Name of the command or query. */
    readonly name: Name;
    /** Tells the compiler the type of the result. It has no value. */
    readonly "~output"?: () => Output;
  }
  & (undefined extends Input ? { readonly input?: Input }
    : { readonly input: Input });

/**
 * What a handler returned or threw. `member.commands` and `member.queries`
 * resolve with the value, or reject with a {@linkcode HandlerError}.
 */
export type Reply<Value = unknown> =
  | { readonly value: Value; readonly error?: undefined }
  | {
    readonly value?: undefined;
    readonly error: Pick<HandlerError, "code" | "message">;
  };

/**
 * The names of a machine's commands and queries.
 *
 * @internal
 */
export interface CallNames {
  readonly commands: readonly string[];
  readonly queries: readonly string[];
}

/**
 * The error of a call whose handler threw, leaving the state unchanged. Throw
 * it in a handler to refuse a call. Whatever a handler throws reaches the
 * caller, on any member, as a `HandlerError` with the same message and code.
 *
 * @example
 * ```ts
 * import { HandlerError } from "@balsa/raft";
 * import { assertEquals } from "@std/assert";
 *
 * const error = new HandlerError("insufficient", "The balance is too low");
 * assertEquals(error.code, "insufficient");
 * ```
 */
export class HandlerError extends Error {
  static {
    brandClass(this, "HandlerError");
  }

  /**
   * The `code` of the thrown error. If it has none, its `name`, such as
   * `"TypeError"`.
   */
  readonly code: string | number;

  /** Creates an error. The default message is the code. */
  constructor(code: string | number, message: string = String(code)) {
    super(message);
    this.name = "HandlerError";
    this.code = code;
  }
}
