/**
 * Builds a group's typed `commands`, `queries` and `live`, for both
 * local groups and groups on worker threads.
 *
 * @module
 */
import type { WithAnyBytes } from "../../contracts/byte_types.ts";
import * as z from "zod/mini";
import { decodeOwnCbor, encodeCbor } from "../../codec/cbor.ts";
import {
  type CallShape,
  checkOptions,
  copyOptions,
} from "../../codec/options.ts";
import { checkInput, MAX_VALUE_BYTES } from "../../codec/value_size.ts";
import { isRaftError, withCallerStack } from "../../contracts/errors.ts";
import {
  type CallNames,
  checkTextOption,
  type NamedCall,
  type Reply,
  unwrapReply,
} from "../../contracts/named_calls.ts";
import { reiterable } from "../../util/aborts.ts";
import { isSameBytes } from "../../util/bytes.ts";
import { isObject } from "../../util/is_object.ts";
import type { ProposeOptions, ReadOptions } from "../options.ts";
import {
  EVENT_OPTIONS,
  PROPOSE_OPTIONS,
  READ_OPTIONS,
} from "../calls/call_options.ts";

/** Options of a method of `member.commands`. */
export interface CommandOptions extends ProposeOptions {
  /**
   * Makes the call safe to retry on any member: for 1 hour by default, a call
   * with the same key gets the first result. `undefined` and `""` fail with
   * `invalidCommand`, so that a missing header cannot turn the protection off.
   */
  readonly idempotencyKey?: string;
  /**
   * Identifies who the call is made for, in up to 256 characters. The handler
   * sees it as `ctx.caller`, and each caller has its own idempotency keys.
   * `undefined` and `""` fail with `invalidCommand`.
   */
  readonly caller?: string;
}

/** Options of a method of `member.queries`. */
export interface NamedQueryOptions extends ReadOptions {
  /** Identifies who the call is made for, as in {@linkcode CommandOptions}. */
  readonly caller?: string;
}

/** Options of a method of `member.live`. A client's methods take only `signal`. */
export interface LiveOptions {
  /** Ends the iteration without an error. */
  readonly signal?: AbortSignal | undefined;
  /** Identifies who the call is made for, as in {@linkcode CommandOptions}. */
  readonly caller?: string;
}

/** A method for each {@linkcode NamedCall} in the union `Call`. */
export type Methods<Call, Options> = {
  readonly [
    One in Call as One extends { readonly name: infer Name extends string }
      ? "~output" extends keyof One ? Name : never
      : never
  ]: One extends { readonly "~output"?: () => infer Output }
    ? One extends { readonly input: infer Input }
      ? (input: WithAnyBytes<Input>, options?: Options) => Promise<Output>
    : (
      input?: WithAnyBytes<One["input" & keyof One]>,
      options?: Options,
    ) => Promise<Output>
    : never;
};

/** Like {@linkcode Methods}, but each method yields a series of results. */
export type LiveMethods<Call, Options> = Methods<Call, Options> extends
  infer All ? {
    readonly [Name in keyof All]: All[Name] extends
      (...args: infer Args) => Promise<infer Output>
      ? (...args: Args) => AsyncIterable<Output>
      : never;
  }
  : never;

interface CalledGroup {
  command(call: unknown, options?: ProposeOptions): Promise<Reply>;
}

const COMMAND_OPTIONS: CallShape<CommandOptions> = {
  ...PROPOSE_OPTIONS,
  idempotencyKey: z.unknown(),
  caller: z.unknown(),
};

const QUERY_OPTIONS = { ...READ_OPTIONS, caller: z.unknown() };

const LIVE_OPTIONS: CallShape<LiveOptions> = {
  ...EVENT_OPTIONS,
  caller: z.unknown(),
};

const IMMUTABLE_TYPES = new Set(["boolean", "number", "string", "undefined"]);

/**
 * Each method proposes through a session, so that it takes effect only once.
 */
export function bindCommands<C>(
  group: CalledGroup,
  names: CallNames | undefined,
): Methods<C, CommandOptions> {
  return bindMethods(names?.commands, async (call, given?: CommandOptions) => {
    try {
      if (given === undefined) return unwrapReply(await group.command(call));
      given = checkOptions(`Cannot call ${call.name}`, given, COMMAND_OPTIONS);
      checkTextOption(call, given, "caller", "notAppended");
      checkTextOption(call, given, "idempotencyKey", "notAppended");
      const { caller, idempotencyKey, ...options } = given;
      const own = { ...call, caller, idempotencyKey };
      return unwrapReply(await group.command(own, options));
    } catch (error) {
      throw withCallerStack(error, given?.signal);
    }
  });
}

export function bindQueries<Q>(
  read: (query: Q, options?: ReadOptions) => Promise<unknown>,
  names: CallNames | undefined,
): Methods<Q, NamedQueryOptions> {
  return bindMethods(
    names?.queries,
    async (call, given?: NamedQueryOptions) => {
      call = copyQuery(call);
      given = copyOptions(given, QUERY_OPTIONS);
      try {
        if (!isObject(given) || !("caller" in given)) {
          return unwrapReply(await read(call as Q, given));
        }
        checkTextOption(call, given, "caller");
        const { caller, ...options } = given;
        return unwrapReply(await read({ ...call, caller } as Q, options));
      } catch (error) {
        throw withCallerStack(error, given?.signal);
      }
    },
  );
}

/**
 * @param follow Yields the reply of each run, until its signal aborts.
 * @param onStopped Called if the member stops. It may throw, to fail the iteration.
 */
export function bindLive<Q>(
  follow: (call: NamedCall, signal: AbortSignal) => AsyncIterable<Reply>,
  names: CallNames | undefined,
  onStopped?: () => void,
): LiveMethods<Q, LiveOptions> {
  async function* results(call: NamedCall, signal: AbortSignal) {
    let last: Uint8Array | undefined;
    try {
      for await (const reply of follow(call, signal)) {
        if (signal.aborted) return;
        const result = unwrapReply(reply);
        // Compare bytes: property order matters, and the consumer may mutate
        // results.
        const bytes = encodeCbor(result);
        if (last !== undefined && isSameBytes(bytes, last)) continue;
        last = bytes;
        yield result;
      }
    } catch (error) {
      // As with `watch`, a shutdown ends only a running iteration quietly.
      const isShutdown = last !== undefined && isRaftError(error, "stopped");
      if (signal.aborted) return;
      if (!isShutdown) throw error;
      onStopped?.();
    }
  }
  return bindMethods(names?.queries, (call, options: LiveOptions = {}) => {
    options = checkOptions(`Cannot call ${call.name}`, options, LIVE_OPTIONS);
    checkTextOption(call, options, "caller");
    const own = { ...copyQuery(call), caller: options.caller };
    return reiterable((signal) => results(own, signal), options.signal);
  }) as never;
}

/**
 * A query runs later, when its caller may have reused the input. The copy goes
 * through CBOR, so that a member refuses what a client could not send.
 */
function copyQuery(call: NamedCall): NamedCall {
  if (IMMUTABLE_TYPES.has(typeof call.input)) return call;
  const copy = (input: unknown) => decodeOwnCbor(encodeCbor(input));
  return { ...call, input: checkInput(call, MAX_VALUE_BYTES, copy) };
}

/** Creates one method per name, each delegating to `send`. */
export function bindMethods<Call, Options>(
  names: readonly string[] | undefined,
  send: (call: NamedCall, options?: Options) => unknown,
): Methods<Call, Options> {
  const methods = (names ?? []).map((name) => [
    name,
    (input: unknown, options?: Options) => send({ name, input }, options),
  ]);
  return Object.freeze(Object.fromEntries(methods));
}
