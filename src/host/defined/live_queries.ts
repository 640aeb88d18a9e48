/**
 * Reruns queries when a write has changed what they read.
 *
 * A reader begins with a read barrier, and then reads this member's state,
 * which only moves forward. So results never go back in time, even if the consumer
 * comes from another member, and a rerun sends no message.
 *
 * @module
 */
import { isRaftError, type RaftError } from "../../contracts/errors.ts";
import type {
  AddQuery,
  NamedCall,
  Reply,
  Subscriber,
} from "../../contracts/named_calls.ts";
import type { GroupStatus } from "../../contracts/status.ts";
import { addOnAbort, joinSignals, untilAborted } from "../../util/aborts.ts";
import { noop } from "../../util/tasks.ts";
import { sleep } from "../../util/timers.ts";
import type { MemberContext } from "../context/context.ts";
import type { ReadOptions, WaitOptions } from "../options.ts";

/** The shortest time between two runs of a query. */
export const RERUN_MS = 50;
/** An ordinary read waits behind at most this many runs, however many are due. */
export const MAX_RUNNING = 16;

interface QueriedGroup {
  barrier(options?: WaitOptions): Promise<void>;
  read(query: unknown, options: ReadOptions): Promise<unknown>;
  status(): GroupStatus;
}

/**
 * Converts the outcome of the query at a position, within the host's budget. After
 * `end`, that query does not run again.
 */
type FormatOutcome<T> = (
  outcome: Reply | RaftError,
  at: number,
  end: () => void,
) => T | Promise<T>;

/** The live queries of one member. */
export class LiveQueries {
  readonly #context: MemberContext;
  readonly #group: QueriedGroup;
  /** Each one aborts with the error that ends its reader. */
  readonly #readers = new Set<Pick<AbortController, "abort">>();
  /** Starts runs that wait for a `MAX_RUNNING` slot. Callers take turns. */
  readonly #waiting = new Map<string | undefined, (() => void)[]>();
  #runningCount = 0;
  #isConfirming = false;

  constructor(context: MemberContext, group: QueriedGroup) {
    this.#context = context;
    this.#group = group;
  }

  /** True if the readers rely on heartbeats to notice a partition. */
  get keepsAwake(): boolean {
    return this.#readers.size > 0 && this.#context.idleLinks.needsHeartbeats;
  }

  /** False if the group may have committed writes without this member. */
  get isCurrent(): boolean {
    const { behind, quiesced, ready, staleMs } = this.#group.status();
    // A quiesced member wakes up when it loses a connection (H107). On a healthy one,
    // `staleMs` reaches three heartbeats, each up to an election timeout apart.
    return ready && !behind &&
      (quiesced || (staleMs ?? Infinity) < 4 * this.#context.electionMs);
  }

  /**
   * Yields the outcome of each query, and again whenever it may have changed. The
   * queries run one at a time and only on demand, so a slow consumer holds one
   * result and causes no work. A query ends with its first error.
   *
   * @param start Adds the queries, at once or later. The initial read barrier
   * covers a query only if the client requested it before `follow` was called.
   * @throws {RaftError} If the member stops, or cannot reach a quorum in time.
   */
  async *follow<T>(
    start: (add: AddQuery) => void,
    ended: AbortSignal,
    format: FormatOutcome<T>,
  ): AsyncGenerator<T, void, undefined> {
    const { clock } = this.#context;
    const reader = joinSignals(ended);
    const { signal } = reader;
    const subscribers = new Map<number, Subscriber>();
    const due = new Map<number, NamedCall>();
    let resume = noop;
    const add: AddQuery = (at, call) => (due.set(at, call), resume());
    const subscribe = (at: number, call: NamedCall) => {
      const subscriber = { wake: () => add(at, call) };
      subscribers.get(at)?.unsubscribe?.();
      subscribers.set(at, subscriber);
      return { ...call, subscriber };
    };
    signal.throwIfAborted();
    // A consumer that is stuck elsewhere would never reach `finally`.
    addOnAbort(signal, () => {
      for (const subscriber of subscribers.values()) subscriber.unsubscribe?.();
      this.#readers.delete(reader);
      resume();
    });
    this.#readers.add(reader);
    void this.#context.idleLinks.keepOpenDuring(() => untilAborted(signal));
    try {
      start(add);
      await this.#group.barrier({ signal });
      for (;;) {
        const nextAt = clock.now() + RERUN_MS;
        for (const [at, call] of [...due]) {
          due.delete(at);
          yield await this.#run(subscribe(at, call), signal, (outcome) => {
            const end = () => {
              subscribers.get(at)?.unsubscribe?.();
              due.delete(at);
            };
            if (isRaftError(outcome) || outcome.error !== undefined) end();
            return format(outcome, at, end);
          });
        }
        if (due.size === 0 && !signal.aborted) {
          await new Promise<void>((resolve) => resume = resolve);
        }
        const pauseMs = Math.ceil(nextAt - clock.now());
        if (pauseMs > 0) await sleep(pauseMs, { clock, signal });
        signal.throwIfAborted();
      }
    } finally {
      reader.abort(null);
    }
  }

  /** Without this check, a partitioned member would look like an idle group. */
  tick(): void {
    if (this.keepsAwake) this.#context.core.wake();
    if (this.#readers.size === 0 || this.#isConfirming) return;
    if (this.isCurrent) return;
    this.#isConfirming = true;
    this.#group.barrier()
      .catch((error) => this.fail(error))
      .then(() => this.#isConfirming = false);
  }

  fail(error: unknown): void {
    for (const reader of this.#readers) reader.abort(error);
  }

  async #run<T>(
    call: NamedCall & { readonly subscriber: Subscriber },
    signal: AbortSignal,
    format: (outcome: Reply | RaftError) => T | Promise<T>,
  ): Promise<T> {
    if (this.#runningCount < MAX_RUNNING) this.#runningCount++;
    else {
      const queue = this.#waiting.getOrInsert(call.caller, []);
      await new Promise<void>((start) => queue.push(start));
    }
    try {
      const outcome = await this.#read(call, signal).catch((error) => {
        signal.throwIfAborted();
        if (isRaftError(error)) return error;
        throw error;
      });
      return await this.#context.engine.budget.resume(() => format(outcome));
    } finally {
      this.#startNext();
    }
  }

  #startNext(): void {
    for (const [caller, queue] of this.#waiting) {
      this.#waiting.delete(caller);
      if (queue.length > 1) this.#waiting.set(caller, queue);
      return queue.shift()?.();
    }
    this.#runningCount--;
  }

  async #read(
    { subscriber, ...call }: NamedCall & { readonly subscriber: Subscriber },
    signal: AbortSignal,
  ): Promise<Reply> {
    const { defined } = this.#context.runner.internals;
    const options = { consistency: "stale", signal } as const;
    const reply = await this.#group.read({ ...call, subscriber }, options);
    if (defined?.prerequisiteOf(reply) === undefined) return reply as Reply;
    // The reply depends on initial values that another member might not share.
    // Only a linearizable read waits until they are stored.
    subscriber.unsubscribe?.();
    subscriber.wake();
    return await this.#group.read(call, { signal }) as Reply;
  }
}
