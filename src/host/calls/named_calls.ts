/**
 * Builds a group's typed `commands` and `queries` on top of `command` and
 * `read`, for both local groups and groups on worker threads.
 *
 * @module
 */
import * as z from "zod/mini";
import { type CallShape, checkOptions } from "../../codec/options.ts";
import {
  type CallNames,
  type NamedCall,
  refuseUndefined,
  type Reply,
  unwrapReply,
} from "../../contracts/named_calls.ts";
import type { ProposeOptions, ReadOptions } from "../options.ts";
import { PROPOSE_OPTIONS } from "./call_options.ts";

/** Options of a method of `member.commands`. */
export interface CommandOptions extends ProposeOptions {
  /**
   * Makes the call safe to retry on any member: for 24 hours by default, a call
   * with the same key gets the first result. `undefined` and `""` fail with
   * `invalidCommand`, so that a missing header cannot turn the protection off.
   */
  readonly idempotencyKey?: string;
  /**
   * On whose behalf you call, in up to 256 characters. The handler sees it as
   * `ctx.caller`, and each caller has its own idempotency keys. `undefined` and
   * `""` fail with `invalidCommand`.
   */
  readonly caller?: string;
}

/** Options of a method of `member.queries`. */
export interface NamedQueryOptions extends ReadOptions {
  /** On whose behalf you call, as in {@linkcode CommandOptions}. */
  readonly caller?: string;
}

/**
 * A method for each {@linkcode NamedCall} in the union `Call`.
 *
 * @internal
 */
export type Methods<Call, Options> = {
  readonly [
    One in Call as One extends { readonly name: infer Name extends string }
      ? "~output" extends keyof One ? Name : never
      : never
  ]: One extends { readonly "~output"?: () => infer Output }
    ? One extends { readonly input: infer Input }
      ? (input: Input, options?: Options) => Promise<Output>
    : (input?: One["input" & keyof One], options?: Options) => Promise<Output>
    : never;
};

interface Group {
  command(call: unknown, options?: ProposeOptions): Promise<Reply>;
  read(query: unknown, options?: ReadOptions): Promise<unknown>;
}

const COMMAND_OPTIONS: CallShape<CommandOptions> = {
  ...PROPOSE_OPTIONS,
  idempotencyKey: z.unknown(),
  caller: z.unknown(),
};

/**
 * Each method proposes through a session, so that it takes effect only once.
 */
export function bindCommands<C>(
  group: Group,
  names: CallNames | undefined,
): Methods<C, CommandOptions> {
  return bindMethods(names?.commands, async (call, given?: CommandOptions) => {
    if (given === undefined) return unwrapReply(await group.command(call));
    checkOptions(`Cannot call ${call.name}`, given, COMMAND_OPTIONS);
    refuseUndefined(call, given, "caller", "notAppended");
    refuseUndefined(call, given, "idempotencyKey", "notAppended");
    const { caller, idempotencyKey, ...options } = given;
    const own = { ...call, caller, idempotencyKey };
    return unwrapReply(await group.command(own, options));
  });
}

export function bindQueries<Q>(
  group: Group,
  names: CallNames | undefined,
): Methods<Q, NamedQueryOptions> {
  return bindMethods(
    names?.queries,
    async (call, given?: NamedQueryOptions) => {
      if (given === undefined || !("caller" in Object(given))) {
        return unwrapReply(await group.read(call, given));
      }
      refuseUndefined(call, given, "caller");
      const { caller, ...options } = given;
      return unwrapReply(await group.read({ ...call, caller }, options));
    },
  );
}

/** Creates one method per name, each delegating to `send`. */
export function bindMethods<Call, Options>(
  names: readonly string[] | undefined,
  send: (call: NamedCall, options?: Options) => Promise<unknown>,
): Methods<Call, Options> {
  const methods = (names ?? []).map((name) => [
    name,
    (input: unknown, options?: Options) => send({ name, input }, options),
  ]);
  return Object.freeze(Object.fromEntries(methods));
}
