/**
 * The client of a Worker. It is trusted, so it can also manage the group.
 *
 * @module
 */
import * as z from "zod/mini";
import { decodeOwnCbor, encodeCbor, encodeCborBriefly } from "../codec/cbor.ts";
import { checkSize, MAX_VALUES } from "../codec/value_size.ts";
import { RaftError } from "../contracts/errors.ts";
import type { CallNames } from "../contracts/named_calls.ts";
import type { GroupStatus } from "../contracts/status.ts";
import { WAIT_OPTIONS } from "../host/calls/call_options.ts";
import { bindMethods, type Methods } from "../host/calls/named_calls.ts";
import type { Committed, ReadOptions, WaitOptions } from "../host/options.ts";
import {
  type ClientContext,
  FailoverClient,
  type RemoteCommandOptions,
} from "../rpc/failover.ts";
import { decodeResult } from "./encoding.ts";

/** Options of `propose` of a {@linkcode DurableClient}. */
export interface DurableWriteOptions extends WaitOptions {
  /**
   * Together with `sequence`, identifies the command, so that you can retry it
   * after the outcome `unknown`, also in another request. The rules are those
   * of `session(client).propose(command, { sequence })` of a member.
   *
   * @default {a new client for each call}
   */
  readonly client?: string;
  /** The number of the command among those of `client`. */
  readonly sequence?: number;
}

/**
 * A connection from a Worker to a group. If a member fails, calls fail over to
 * another one until their deadline (10 s by default). A command takes effect at
 * most once, however often it is sent.
 *
 * The calls reject with the same errors as those of a `RaftGroup`, including
 * `code` and `outcome`, or with `unreachable` if no object responds.
 */
export interface DurableClient<C, R, Q, A> {
  /** A method for each command of a machine from `defineMachine`. */
  readonly commands: Methods<C, RemoteCommandOptions>;
  /** A method for each query of a machine from `defineMachine`. */
  readonly queries: Methods<Q, Omit<ReadOptions, "forward">>;
  /** Replicates a command. Resolves when a quorum has stored it. */
  propose(command: C, options?: DurableWriteOptions): Promise<Committed<R>>;
  /** Answers a query. By default, the read is linearizable. */
  read(query: Q, options?: Omit<ReadOptions, "forward">): Promise<A>;
  /** Returns the status of a member that has just heard from a quorum. */
  status(options?: WaitOptions): Promise<GroupStatus>;
  /**
   * Removes a member from the group for good.
   *
   * @param member Its current or former entry in `members`.
   * @throws {RaftError} `unknownMember` if the group has no such member, or a
   * code of `changeMembership`.
   */
  removeMember(member: string, options?: WaitOptions): Promise<void>;
}

interface DurableContext extends Omit<ClientContext, "copy" | "send"> {
  readonly names: CallNames | undefined;
  /** Maximum size of a command or a query. */
  readonly maxInputBytes: number;
  /** Delivers an encoded call, and returns its encoded result. */
  readonly send: (address: string, call: Uint8Array) => Promise<Uint8Array>;
}

const WRITE_OPTIONS = {
  ...WAIT_OPTIONS,
  client: z.unknown(),
  sequence: z.unknown(),
};

function copyInput(
  input: unknown,
  names: CallNames | undefined,
  maxBytes: number,
): unknown {
  // A Worker may pass on a request's JSON, which must not reach `$repair`.
  if (names !== undefined && `${Object(input).name}`.startsWith("$")) {
    throw new TypeError('Names that start with "$" are reserved');
  }
  checkSize(input, maxBytes, MAX_VALUES);
  return decodeOwnCbor(encodeCborBriefly(input, Infinity));
}

export function createDurableClient<C, R, Q, A>(
  { maxInputBytes, names, send, ...context }: DurableContext,
): DurableClient<C, R, Q, A> {
  const failover = new FailoverClient({
    ...context,
    copy: (input) => copyInput(input, names, maxInputBytes),
    send: async (address, call) =>
      decodeResult(await send(address, encodeCbor(call))),
  });
  return {
    commands: bindMethods(names?.commands, failover.command),
    queries: bindMethods(names?.queries, failover.query),
    read: (query, options) => failover.read(query, options),

    async propose(given, options = {}) {
      const wait = failover.toWait("Cannot propose", options, WRITE_OPTIONS);
      const { client, sequence } = options;
      if (client !== undefined && sequence !== undefined) {
        const command = failover.copy(given, "notAppended");
        return await failover.call({
          type: "propose",
          command,
          client,
          options: { sequence },
        }, wait);
      }
      // Don't ignore an explicit `undefined`: it usually comes from a missing
      // header, and a retry of that request would be applied twice.
      if ("client" in options || "sequence" in options) {
        throw new TypeError(
          "Cannot propose: client or sequence is missing, expected both or neither",
        );
      }
      return await failover.proposeOnce(given, wait);
    },

    async status(options = {}): Promise<GroupStatus> {
      const wait = failover.toWait("Cannot get the status", options);
      return await failover.call({ type: "status" }, wait);
    },

    async removeMember(member, options = {}): Promise<void> {
      const wait = failover.toWait("Cannot remove a member", options);
      const { members } = await failover.call<GroupStatus>(
        { type: "status" },
        wait,
        "notAppended",
      );
      const found = members.find(({ address }) =>
        address === member || address.endsWith(`/${member}`)
      );
      if (found === undefined) {
        throw new RaftError(
          "unknownMember",
          `Cannot remove "${member}": the group has no such member`,
          { outcome: "notAppended" },
        );
      }
      await failover.call({ type: "remove", id: found.id }, wait);
    },
  };
}
