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
  HandlerBugError,
  HandlerError,
  type NamedCall,
  type Reply,
} from "../../contracts/named_calls.ts";
import type { ProposeOptions, ReadOptions } from "../options.ts";
import {
  type Session,
  SESSION_OPTIONS,
  type SessionProposeOptions,
} from "./session.ts";

/** Options of a method of `member.commands`. */
export interface CommandOptions extends SessionProposeOptions {
  /**
   * A session from `session(client)` of the same member. Together with `sequence`,
   * it lets the caller retry a command after a timeout or a crash, also in a
   * session with the same name on another member. Such a call gets a log entry
   * of its own, and may overtake concurrent calls.
   *
   * @default {a session of this member, which retries until the deadline}
   */
  readonly session?: Session<never, unknown> | undefined;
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
  ...SESSION_OPTIONS,
  session: z.unknown(),
};

/** The member that opened each session, and through which it proposes. */
const owners = new WeakMap<object, Group>();

/** Makes `session` valid as the `session` option of this member's commands. */
export function registerSession<S extends object>(group: Group, session: S): S {
  owners.set(session, group);
  return session;
}

/**
 * Each method proposes through a session, so that it takes effect only once.
 */
export function bindCommands<C>(
  group: Group,
  names: CallNames | undefined,
): Methods<C, CommandOptions> {
  return bindMethods(names?.commands, async (call, given?: CommandOptions) => {
    if (given === undefined) return unwrapReply(await group.command(call));
    const action = "Cannot propose";
    checkOptions(action, given, COMMAND_OPTIONS);
    const { session, ...options } = given;
    if (session === undefined) {
      if ("sequence" in options) {
        throw new TypeError(`${action}: sequence requires the option session`);
      }
      if (options.afterIndex !== undefined) {
        throw new TypeError(
          `${action}: afterIndex requires the option sequence`,
        );
      }
      return unwrapReply(await group.command(call, options));
    }
    if (owners.get(session) !== group) {
      throw new TypeError(
        `${action}: session is not a session of this member, expected the result of member.session(client)`,
      );
    }
    const chosen: Session<NamedCall, unknown> = session;
    return unwrapReply((await chosen.propose(call, options)).result);
  });
}

export function bindQueries<Q>(
  group: Group,
  names: CallNames | undefined,
): Methods<Q, ReadOptions> {
  return bindMethods(
    names?.queries,
    async (call, options) => unwrapReply(await group.read(call, options)),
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

/** @throws {HandlerError | HandlerBugError} If the reply has an error. */
export function unwrapReply(reply: unknown): unknown {
  const { error, value } = reply as Reply; // See `names` of `MachineHooks`.
  if (error === undefined) return value;
  const { code, data, isBug, message } = error;
  throw isBug
    ? new HandlerBugError(code, message)
    : new HandlerError(code, message, data);
}
