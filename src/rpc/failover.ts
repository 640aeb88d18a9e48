/**
 * Calls a group from outside, and fails over between its members. It runs over
 * HTTP and over the RPC of Durable Objects.
 *
 * @module
 */
import * as z from "zod/mini";
import { type CallShape, checkOptions } from "../codec/options.ts";
import { classifyRefusal } from "../codec/value_size.ts";
import {
  isRaftError,
  messageOf,
  type ProposalOutcome,
  RaftError,
} from "../contracts/errors.ts";
import {
  type NamedCall,
  refuseUndefined,
  unwrapReply,
} from "../contracts/named_calls.ts";
import type { LogIndex } from "../core/types.ts";
import { READ_OPTIONS, WAIT_OPTIONS } from "../host/calls/call_options.ts";
import { withOutcome } from "../host/calls/proposal_errors.ts";
import type { Committed, ReadOptions, WaitOptions } from "../host/options.ts";
import type { Clock } from "../util/clock.ts";
import { uniqueInteger } from "../util/random.ts";
import { sleep, within } from "../util/timers.ts";
import {
  type Call,
  type CallResult,
  isWrite,
  type Operation,
} from "./calls.ts";
import { TIMEOUT_MS } from "./protocol.ts";

/** Options of a command that is called through a client. */
export interface RemoteCommandOptions extends WaitOptions {
  /**
   * Lets you repeat the call yourself, for example after the outcome `unknown`,
   * and get the first result. The client's own retries need no key.
   */
  readonly idempotencyKey?: string;
}

export interface ClientContext {
  readonly clock: Clock;
  readonly timeoutMs: number;
  /** The members that take calls. */
  readonly addresses: readonly string[];
  /** Copies a command or query into the form that `send` takes, or throws. */
  readonly copy: (input: unknown) => unknown;
  /** Delivers a call. Rejects if no response arrives. */
  readonly send: (
    address: string,
    call: Call,
    signal: AbortSignal,
  ) => Promise<CallResult>;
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
/** How long the search for the leader skips a member that has failed. */
const AVOID_MS = 60_000;

const COMMAND_OPTIONS = { ...WAIT_OPTIONS, idempotencyKey: z.unknown() };
const { forward: _, ...QUERY_OPTIONS } = READ_OPTIONS;

/**
 * Its calls share no promises or timers, because Workers tie those to the
 * request that created them.
 */
export class FailoverClient {
  readonly #context: ClientContext;
  /** Drawn at the first call, because a Worker has no entropy while it loads. */
  #name: string | undefined;
  #count = 0;
  readonly #failedAt = new Map<string, number>();
  /** The address that is tried first. */
  #preferred = "";
  /** A recent commit index for `afterIndex`, and when it was observed. */
  #anchor = { index: 0, at: -Infinity };

  constructor(context: ClientContext) {
    this.#context = context;
  }

  readonly command = async (
    call: NamedCall,
    options: RemoteCommandOptions = {},
  ): Promise<unknown> => {
    const action = `Cannot call ${call.name}`;
    const wait = this.toWait(action, options, COMMAND_OPTIONS);
    refuseUndefined(call, options, "idempotencyKey", "notAppended");
    const { idempotencyKey } = options;
    if (idempotencyKey === undefined) {
      return unwrapReply((await this.proposeOnce(call, wait)).result);
    }
    const command = this.copy({ ...call, idempotencyKey }, "notAppended");
    return unwrapReply(await this.call({ type: "command", command }, wait));
  };

  readonly query = async (
    call: NamedCall,
    options?: Omit<ReadOptions, "forward">,
  ): Promise<unknown> => unwrapReply(await this.read(call, options));

  /** Proposes in a new session, which all attempts share. */
  async proposeOnce<R>(given: unknown, wait: Wait): Promise<Committed<R>> {
    const { clock } = this.#context;
    const command = this.copy(given, "notAppended");
    const afterIndex = clock.now() - this.#anchor.at < ANCHOR_MS
      ? this.#anchor.index
      : await this.call<LogIndex>(
        { type: "commitIndex", command },
        wait,
        "notAppended",
      );
    const draw = () => uniqueInteger(() => clock.random()).toString(36);
    const committed = await this.call<Committed<R>>({
      type: "propose",
      command,
      client: `${this.#name ??= draw() + draw()}-${this.#count++}`,
      options: { sequence: 0, afterIndex },
    }, wait);
    this.#anchor = { index: committed.index, at: clock.now() };
    return committed;
  }

  async read<A>(
    given: unknown,
    options: Omit<ReadOptions, "forward"> = {},
  ): Promise<A> {
    const wait = this.toWait("Cannot read", options, QUERY_OPTIONS);
    const { consistency, minIndex } = options;
    const read = {
      query: this.copy(given),
      options: { consistency, minIndex },
    };
    return await this.call({ type: "read", ...read }, wait);
  }

  toWait(
    action: string,
    options: WaitOptions,
    shape: CallShape<WaitOptions> = WAIT_OPTIONS,
  ): Wait {
    checkOptions(action, options, shape);
    const { signal, timeoutMs = this.#context.timeoutMs } = options;
    return { signal, deadline: this.#context.clock.now() + timeoutMs };
  }

  /** Keeps retries identical, even if the caller mutates its input. */
  copy(input: unknown, outcome?: ProposalOutcome): unknown {
    try {
      return this.#context.copy(input);
    } catch (cause) {
      throw new RaftError(
        classifyRefusal(cause),
        `Cannot send the input to a member: ${messageOf(cause)}`,
        { cause, outcome },
      );
    }
  }

  /**
   * Tries the members in turn.
   *
   * @param outcome The outcome of a failure, for a call that precedes a write.
   */
  async call<T>(
    operation: Operation,
    { deadline, signal }: Wait,
    outcome?: ProposalOutcome,
  ): Promise<T> {
    const { addresses, clock } = this.#context;
    const first = Math.max(0, addresses.indexOf(this.#preferred));
    const order = [...addresses.slice(first), ...addresses.slice(0, first)];
    let overloads = 0;
    for (let round = 0;; round++) {
      for (const [at, address] of order.entries()) {
        signal?.throwIfAborted();
        const leftMs = Math.max(1, deadline - clock.now());
        // A long queue admits only calls that can wait.
        const patienceMs = overloads > 0 ? TIMEOUT_MS : 0;
        const timeoutMs = Math.min(
          leftMs,
          Math.max(patienceMs, ATTEMPT_MS * (round + 1)),
        );
        try {
          // The type of the value follows from the operation.
          return await this.#attempt(
            address,
            { timeoutMs, ...operation },
            signal,
          ) as T;
        } catch (error) {
          signal?.throwIfAborted();
          if (!isRaftError(error)) throw error;
          if (outcome !== "unknown" && isWrite(operation)) {
            outcome = error.outcome ?? "unknown";
          }
          // The index may be from before a restore.
          if (error.code === "sessionExpired") this.#anchor.at = -Infinity;
          if (error.code === "overloaded") overloads++;
          else if (error.retryable) {
            this.#failedAt.set(address, clock.now());
            // Otherwise, calls with a short timeout would never pass a silent member.
            this.#preferred = order[(at + 1) % order.length] ?? "";
          }
          // One member may just be slow. If two are overloaded, retries only add load.
          const failsOver = error.retryable && overloads < 2;
          if (failsOver && clock.now() < deadline) continue;
          throw outcome === undefined ? error : withOutcome(error, outcome);
        }
      }
      const pauseMs = backoffMs(round);
      await sleep(Math.min(pauseMs, deadline - clock.now()), { clock, signal });
    }
  }

  async #attempt(
    address: string,
    call: Call,
    signal: AbortSignal | undefined,
  ): Promise<unknown> {
    const { addresses, clock, send } = this.#context;
    const attempt = new AbortController();
    let result: CallResult;
    try {
      result = await within(
        send(address, call, attempt.signal),
        call.timeoutMs + RESPONSE_MS,
        { clock, signal },
      );
    } catch (cause) {
      attempt.abort();
      throw unreachable(address, cause, isWrite(call) ? "unknown" : undefined);
    }
    if ("error" in result) throw result.error;
    const { leader, value } = result;
    this.#preferred =
      (leader === null
        ? this.#guessLeader(address)
        : addresses.find((it) => it === leader)) ?? address;
    return value;
  }

  /** Successive calls try one member after the other. */
  #guessLeader(follower: string): string | undefined {
    const since = this.#context.clock.now() - AVOID_MS;
    const healthy = this.#context.addresses.filter((it) =>
      (this.#failedAt.get(it) ?? since) <= since
    );
    return healthy[(healthy.indexOf(follower) + 1) % healthy.length];
  }
}

export function unreachable(
  address: string,
  cause: unknown,
  outcome?: ProposalOutcome,
): RaftError {
  const message = `Cannot call the member at ${address}: ${messageOf(cause)}`;
  return new RaftError("unreachable", message, { cause, outcome });
}

/** Returns the pause after all members have failed in this round. */
export function backoffMs(round: number): number {
  return FIRST_PAUSE_MS * 2 ** Math.min(round, 4);
}
