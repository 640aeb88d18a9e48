/**
 * Calls a group from a Worker, and fails over between its members.
 *
 * @module
 */
import * as z from "zod/mini";
import { type CallShape, checkOptions } from "../codec/options.ts";
import { decodeOwnCbor, encodeCbor, encodeCborBriefly } from "../codec/cbor.ts";
import {
  isRaftError,
  messageOf,
  type ProposalOutcome,
  RaftError,
} from "../contracts/errors.ts";
import type { CallNames } from "../contracts/named_calls.ts";
import type { GroupStatus } from "../contracts/status.ts";
import type { LogIndex } from "../core/types.ts";
import {
  bindMethods,
  type Methods,
  unwrapReply,
} from "../host/calls/named_calls.ts";
import { READ_OPTIONS, WAIT_OPTIONS } from "../host/calls/pending_call.ts";
import { withOutcome } from "../host/calls/proposal_errors.ts";
import { newClientName } from "../host/calls/session.ts";
import type { Committed, ReadOptions, WaitOptions } from "../host/options.ts";
import { joinSignals, unlessAborted } from "../util/aborts.ts";
import type { Clock } from "../util/clock.ts";
import { sleep } from "../util/timers.ts";
import {
  type Call,
  type CallResult,
  isWrite,
  type Operation,
  toError,
} from "./calls.ts";
import { classifyRefusal } from "../codec/value_size.ts";

/** Options of a write through a {@linkcode DurableClient}. */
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
  readonly commands: Methods<C, DurableWriteOptions>;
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

export interface ClientContext {
  readonly clock: Clock;
  readonly names: CallNames | undefined;
  readonly timeoutMs: number;
  /** Maximum size of a command or a query. */
  readonly maxInputBytes: number;
  /** The members that take calls. */
  readonly addresses: readonly string[];
  /** Delivers an encoded call, and returns its encoded result. */
  readonly send: (address: string, call: Uint8Array) => Promise<Uint8Array>;
}

interface Wait {
  readonly deadline: number;
  readonly signal: AbortSignal | undefined;
}

/** Timeout per member in the first round; long enough for an election. */
const ATTEMPT_MS = 3_000;
/** Grace period for the response, which explains why a call timed out. */
const RESPONSE_MS = 500;
/** Initial backoff after all members fail. It doubles, to save subrequests. */
const FIRST_PAUSE_MS = 100;
/**
 * Maximum age of the commit index used as `afterIndex`. To deduplicate, the
 * group must still remember every command since that index.
 */
const ANCHOR_MS = 5_000;

const WRITE_OPTIONS: CallShape<DurableWriteOptions> = {
  ...WAIT_OPTIONS,
  client: z.unknown(),
  sequence: z.unknown(),
};
const { forward: _, ...DURABLE_READ_OPTIONS } = READ_OPTIONS;

/**
 * Implements {@linkcode DurableClient}. Its calls share no promises or timers,
 * because Workers tie those to the request that created them.
 */
export class FailoverClient<C, R, Q, A> implements DurableClient<C, R, Q, A> {
  readonly commands: DurableClient<C, R, Q, A>["commands"];
  readonly queries: DurableClient<C, R, Q, A>["queries"];
  readonly #context: ClientContext;
  /** The address that is tried first. */
  #preferred = "";
  /** A recent commit index for `afterIndex`, and when it was observed. */
  #anchor = { index: 0, at: -Infinity };

  constructor(context: ClientContext) {
    this.#context = context;
    this.commands = bindMethods<C, DurableWriteOptions>(
      context.names?.commands,
      async (call, options) =>
        unwrapReply((await this.propose(call, options)).result),
    );
    this.queries = bindMethods<Q, Omit<ReadOptions, "forward">>(
      context.names?.queries,
      async (call, options) => unwrapReply(await this.read(call, options)),
    );
  }

  async propose(
    given: unknown,
    options: DurableWriteOptions = {},
  ): Promise<Committed<R>> {
    const wait = this.#wait("Cannot propose", options, WRITE_OPTIONS);
    const command = copyInput(
      given,
      this.#context.maxInputBytes,
      "notAppended",
    );
    const identity = await this.#identify(options, wait);
    const committed = await this.#call<Committed<R>>({
      type: "propose",
      command,
      ...identity,
    }, wait);
    this.#anchor = { index: committed.index, at: this.#context.clock.now() };
    return committed;
  }

  async read(
    query: unknown,
    given: Omit<ReadOptions, "forward"> = {},
  ): Promise<A> {
    const wait = this.#wait("Cannot read", given, DURABLE_READ_OPTIONS);
    const options = {
      consistency: given.consistency,
      minIndex: given.minIndex,
    };
    return await this.#call(
      {
        type: "read",
        query: copyInput(query, this.#context.maxInputBytes),
        options,
      },
      wait,
    );
  }

  async status(options: WaitOptions = {}): Promise<GroupStatus> {
    const wait = this.#wait("Cannot get the status", options, WAIT_OPTIONS);
    return await this.#call({ type: "status" }, wait);
  }

  async removeMember(member: string, options: WaitOptions = {}): Promise<void> {
    const wait = this.#wait("Cannot remove a member", options, WAIT_OPTIONS);
    const { members } = await this.#call<GroupStatus>(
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
    await this.#call({ type: "remove", id: found.id }, wait);
  }

  #wait<Options extends WaitOptions>(
    action: string,
    options: Options,
    shape: CallShape<Options>,
  ): Wait {
    checkOptions(action, options, shape);
    const { signal } = options;
    const { clock, timeoutMs } = this.#context;
    return {
      signal,
      deadline: clock.now() + (options.timeoutMs ?? timeoutMs),
    };
  }

  /** Chooses the session and the sequence that all attempts of a write share. */
  async #identify(
    options: DurableWriteOptions,
    wait: Wait,
  ): Promise<Pick<Operation & { type: "propose" }, "client" | "options">> {
    const { client, sequence } = options;
    if (client !== undefined && sequence !== undefined) {
      return { client, options: { sequence } };
    }
    // Don't ignore an explicit `undefined`: it usually comes from a missing
    // header, and a retry of that request would be applied twice.
    if ("client" in options || "sequence" in options) {
      throw new TypeError(
        "Cannot propose: client or sequence is missing, expected both or neither",
      );
    }
    const { clock } = this.#context;
    const afterIndex = clock.now() - this.#anchor.at < ANCHOR_MS
      ? this.#anchor.index
      : await this.#call<LogIndex>(
        { type: "commitIndex" },
        wait,
        "notAppended",
      );
    return {
      client: newClientName(clock),
      options: { sequence: 0, afterIndex },
    };
  }

  /**
   * Tries the members in turn.
   *
   * @param outcome The outcome of a failure, for a call that precedes a write.
   */
  async #call<T>(
    operation: Operation,
    { deadline, signal }: Wait,
    outcome?: ProposalOutcome,
  ): Promise<T> {
    const { addresses, clock } = this.#context;
    const first = Math.max(0, addresses.indexOf(this.#preferred));
    const order = [...addresses.slice(first), ...addresses.slice(0, first)];
    for (let round = 0;; round++) {
      for (const address of order) {
        signal?.throwIfAborted();
        const leftMs = Math.max(1, deadline - clock.now());
        const timeoutMs = Math.min(leftMs, ATTEMPT_MS * (round + 1));
        try {
          // The type of the value follows from the operation.
          return await this.#attempt(
            address,
            { ...operation, timeoutMs },
            signal,
          ) as T;
        } catch (error) {
          signal?.throwIfAborted();
          if (!isRaftError(error)) throw error;
          if (outcome !== "unknown" && isWrite(operation)) {
            outcome = error.outcome ?? "unknown";
          }
          if (error.retryable && clock.now() < deadline) continue;
          throw outcome === undefined ? error : withOutcome(error, outcome);
        }
      }
      const pauseMs = FIRST_PAUSE_MS * 2 ** Math.min(round, 4);
      await sleep(Math.min(pauseMs, deadline - clock.now()), { clock, signal });
    }
  }

  async #attempt(
    address: string,
    call: Call,
    signal: AbortSignal | undefined,
  ): Promise<unknown> {
    const { addresses, clock, send } = this.#context;
    const late = new AbortController();
    const timer = clock.setTimer(
      () => late.abort("no response in time"),
      call.timeoutMs + RESPONSE_MS,
    );
    const either = joinSignals(signal, late.signal);
    let result: CallResult;
    try {
      const response = await unlessAborted(
        send(address, encodeCbor(call)),
        either.signal,
      );
      result = decodeOwnCbor(response) as CallResult; // from `serveCall`
    } catch (cause) {
      throw new RaftError(
        "unreachable",
        `Cannot call the member at ${address}: ${messageOf(cause)}`,
        { cause, outcome: isWrite(call) ? "unknown" : undefined },
      );
    } finally {
      clock.clearTimer(timer);
      either.release();
    }
    if ("error" in result) throw toError(result.error);
    const { leader, value } = result;
    this.#preferred = addresses.find((it) => it === leader) ?? address;
    return value;
  }
}

/** Keeps retries identical, even if the caller mutates its input. */
function copyInput(
  input: unknown,
  maxBytes: number,
  outcome?: ProposalOutcome,
): unknown {
  try {
    return decodeOwnCbor(encodeCborBriefly(input, maxBytes));
  } catch (cause) {
    throw new RaftError(
      classifyRefusal(cause),
      `Cannot send the input to a member: ${messageOf(cause)}`,
      { cause, outcome },
    );
  }
}
