/**
 * The client of a Worker. It is trusted, so it can also manage the group.
 *
 * @module
 */
import * as z from "zod/mini";
import type { CallOutcome } from "../codec/batch.ts";
import {
  decodeOwnCbor,
  encodeCbor,
  encodeCborBorrowed,
} from "../codec/cbor.ts";
import { checkOptions } from "../codec/options.ts";
import { checkSize, classifyRefusal, MAX_VALUES } from "../codec/value_size.ts";
import {
  isRaftError,
  messageOf,
  RaftError,
  traceCall,
} from "../contracts/errors.ts";
import {
  type CallNames,
  type NamedCall,
  unwrapReply,
} from "../contracts/named_calls.ts";
import type { GroupStatus } from "../contracts/status.ts";
import type { LogIndex } from "../core/types.ts";
import { READ_OPTIONS, WAIT_OPTIONS } from "../host/calls/call_options.ts";
import { bindMethods, type Methods } from "../host/defined/named_calls.ts";
import type { Wait } from "../host/calls/pending_call.ts";
import { refusedByLeader } from "../host/writes/proposal_errors.ts";
import type { Committed, ReadOptions, WaitOptions } from "../host/options.ts";
import type { RpcOperation } from "../rpc/server/calls.ts";
import {
  type RemoteCommandOptions,
  SessionSource,
  toCommand,
} from "../rpc/client/client_calls.ts";
import {
  type Attempt,
  type CallKind,
  Failover,
} from "../rpc/client/failover.ts";
import type { Clock } from "../util/clock.ts";
import { isObject } from "../util/is_object.ts";
import { decodeAnswer } from "./encoding.ts";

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
 * another one until their deadline (`timeoutMs`). A command takes effect at
 * most once, however often it is sent.
 *
 * The calls reject with the same errors as those of a `RaftGroup`, including
 * `code` and `outcome`, or with `unreachable` if no object responds. An object
 * that the platform reports as overloaded is not asked again. The client has no
 * live queries, which an object serves itself (see `docs/deployment/edge.md`).
 *
 * Workers RPC limits the input and the result of a call to 32 MiB each. A write
 * without an idempotency key or a `client` counts as a separate client, so the
 * group may forget all but the last `sessions.maxClients` results.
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

interface DurableContext {
  readonly clock: Clock;
  readonly timeoutMs: number;
  readonly addresses: readonly string[];
  readonly names: CallNames | undefined;
  /** Maximum size of a command or a query. */
  readonly maxInputBytes: number;
  /** Delivers an encoded call, and returns its encoded result. */
  readonly send: (address: string, call: Uint8Array) => Promise<Uint8Array>;
}

/** How long a committed index is used as `afterIndex`. */
const INDEX_MS = 5_000;

const { forward: _, ...QUERY_OPTIONS } = READ_OPTIONS;
const WRITE_OPTIONS = {
  ...WAIT_OPTIONS,
  client: z.unknown(),
  sequence: z.unknown(),
};

export function createDurableClient<C, R, Q, A>(
  context: DurableContext,
): DurableClient<C, R, Q, A> {
  const { names } = context;
  const { command, query, ...methods } = new DurableCalls(context);
  return {
    ...methods,
    // `live` is not in the type. It gives JavaScript callers a helpful error.
    ...{ live: bindMethods(names?.queries, refuseLive) },
    commands: bindMethods(names?.commands, command),
    queries: bindMethods(names?.queries, query),
  };
}

function refuseLive(): never {
  throw new RaftError(
    "unsupported",
    "Cannot follow a query through this client: use member.live or rpcApp in the object",
  );
}

class DurableCalls {
  readonly #context: DurableContext;
  readonly #failover: Failover;
  readonly #sessions: SessionSource;

  constructor(context: DurableContext) {
    this.#context = context;
    this.#failover = new Failover(context);
    this.#sessions = new SessionSource(context.clock);
  }

  readonly command = async (
    call: NamedCall,
    options: RemoteCommandOptions = {},
  ): Promise<unknown> => {
    [call, options] = toCommand(call, options);
    const calls = [this.#copy(call, "notAppended")];
    // A batch is never cut before its first call.
    const { result: [outcome] } = await this.#writeOnce<[CallOutcome]>(
      this.#toWait(options),
      (client, afterIndex) => ({ type: "commands", calls, client, afterIndex }),
    );
    if (outcome.refused === undefined) return unwrapReply(outcome);
    throw refusedByLeader(outcome.refused, outcome);
  };

  readonly query = async (call: NamedCall, options?: ReadOptions) =>
    unwrapReply(await this.read(call, options));

  readonly propose = async <R>(
    given: unknown,
    options: DurableWriteOptions = {},
  ): Promise<Committed<R>> => {
    options = checkOptions("Cannot propose", options, WRITE_OPTIONS);
    const { client, sequence } = options;
    const wait = this.#toWait(options);
    const command = this.#copy(given, "notAppended");
    const write = { type: "propose", command } as const;
    if (client !== undefined && sequence !== undefined) {
      const operation = { ...write, client, options: { sequence } };
      return await this.#call("write", operation, wait);
    }
    // Don't ignore an explicit `undefined`: it usually comes from a missing
    // header, and a retry of that request would be applied twice.
    if ("client" in options || "sequence" in options) {
      throw new TypeError(
        "Cannot propose: client and sequence must be given together",
      );
    }
    return await this.#writeOnce(wait, (client, afterIndex) => (
      { ...write, client, options: { sequence: 0, afterIndex } }
    ));
  };

  readonly read = async <A>(
    given: unknown,
    options: ReadOptions = {},
  ): Promise<A> => {
    options = checkOptions("Cannot read", options, QUERY_OPTIONS);
    const { consistency, minIndex } = options;
    const query = this.#copy(given);
    return await this.#call(
      "read",
      { type: "read", query, options: { consistency, minIndex } },
      this.#toWait(options),
    );
  };

  readonly status = async (options: WaitOptions = {}): Promise<GroupStatus> => {
    options = checkOptions("Cannot get the status", options, WAIT_OPTIONS);
    return await this.#call("read", { type: "status" }, this.#toWait(options));
  };

  readonly removeMember = async (
    member: string,
    options: WaitOptions = {},
  ): Promise<void> => {
    options = checkOptions("Cannot remove a member", options, WAIT_OPTIONS);
    const wait = this.#toWait(options);
    const { members } = await this.#call<GroupStatus>(
      "prepare",
      { type: "status" },
      wait,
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
    await this.#call("write", { type: "remove", id: found.id }, wait);
  };

  /** Runs a write in a new session, which all its attempts share. */
  async #writeOnce<R>(
    wait: Wait,
    toOperation: (client: string, afterIndex: LogIndex) => RpcOperation,
  ): Promise<Committed<R>> {
    const sessions = this.#sessions;
    const afterIndex = sessions.recentIndex ??
      await this.#call<LogIndex>("prepare", { type: "commitIndex" }, wait);
    const write = toOperation(sessions.newName(), afterIndex);
    try {
      const committed = await this.#call<Committed<R>>("write", write, wait);
      sessions.observe(committed.index, INDEX_MS);
      return committed;
    } catch (error) {
      if (isRaftError(error, "sessionExpired")) sessions.forget();
      throw error;
    }
  }

  #call<T>(kind: CallKind, operation: RpcOperation, wait: Wait): Promise<T> {
    const send = async ({ address, timeoutMs }: Attempt) => {
      const call = encodeCbor({ ...operation, timeoutMs });
      try {
        // The type of the value follows from the operation.
        return decodeAnswer<T>(await this.#context.send(address, call));
      } catch (error) {
        if (!isRaftError(error, "overloaded")) throw error;
        // This call must not ask the object again. The error has no outcome,
        // because the platform may also reset an object that has run the call.
        return { error, retryAfterMs: Infinity };
      }
    };
    return traceCall(this.#failover.run({ ...wait, kind, send }), wait);
  }

  #toWait({ signal, timeoutMs = this.#context.timeoutMs }: WaitOptions): Wait {
    return { signal, deadline: this.#context.clock.now() + timeoutMs };
  }

  /** Keeps retries identical even if the caller mutates the input. */
  #copy<T>(input: T, outcome?: "notAppended"): T {
    const { maxInputBytes, names } = this.#context;
    try {
      // A Worker may pass on a request's JSON, which must not reach `$repair`.
      const isNamedCall = names !== undefined && isObject(input);
      if (isNamedCall && `${input.name}`.startsWith("$")) {
        throw new TypeError('Names that start with "$" are reserved');
      }
      checkSize(input, maxInputBytes, MAX_VALUES);
      return decodeOwnCbor(encodeCborBorrowed(input, Infinity)) as T;
    } catch (cause) {
      const message = `Cannot send the input to a member: ${messageOf(cause)}`;
      throw new RaftError(classifyRefusal(cause), message, { cause, outcome });
    }
  }
}
