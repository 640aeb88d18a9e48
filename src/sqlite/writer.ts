/**
 * Turns the writes of one member into rounds.
 *
 * A round runs the waiting calls on the scratch copy, each in its own
 * transaction, and proposes the changed bytes. If the machine refuses them
 * because another round came first, the calls run again. Callers learn nothing
 * before their round is accepted, not even an error, since it may come from an
 * outdated state.
 *
 * @module
 */
import { encodeCbor } from "../codec/cbor.ts";
import { isRaftError, messageOf, RaftError } from "../contracts/errors.ts";
import { LoadShedder } from "../host/limits/load_shedder.ts";
import { withOutcome } from "../host/writes/proposal_errors.ts";
import type { Session } from "../host/writes/session.ts";
import type { HostBudget } from "../host/access.ts";
import { addOnAbort, removeOnAbort } from "../util/aborts.ts";
import { runDetached } from "../util/async_context.ts";
import type { Clock } from "../util/clock.ts";
import { uniqueInteger } from "../util/random.ts";
import type { SqlOutcome } from "./connection.ts";
import {
  Coordinator,
  type ForwardedBatch,
  type SqliteGroup,
} from "./coordinator.ts";
import { DeadlockGuard } from "./deadlock_guard.ts";
import { closedError, pause } from "./files.ts";
import {
  BLOCK_BYTES,
  type Part,
  type Receipt,
} from "../codec/sqlite_format.ts";
import { decodeOutcomes, QuickStatements, runBatch } from "./forwarding.ts";
import type { SqliteMachine } from "./machine.ts";
import type { Statement } from "./statements.ts";
import type { TransactionOptions } from "./types.ts";

export interface WriterSettings {
  readonly clock: Clock;
  readonly timeoutMs: number;
  readonly turnMs: number;
  /** Size limit per entry, applied separately to blocks and to results. */
  readonly partBytes: number;
}

/** What a database shares with its transactions. */
export interface Context extends WriterSettings {
  readonly group: SqliteGroup;
  readonly machine: SqliteMachine;
  readonly budget: HostBudget;
  readonly writer: Writer;
}

/** Lets running work detect that its caller has given up. */
export interface Caller {
  /** Rejects when the caller has given up. */
  readonly promise: Promise<unknown>;
  /** Throws if the caller has given up, or its deadline has passed. */
  check(): void;
}

/** Statements for one transaction, or a function that uses the scratch copy. */
export type Work = readonly Statement[] | ((caller: Caller) => unknown);

interface WriteCallOptions extends TransactionOptions {
  /** True if the call needs a round to itself. */
  readonly needsOwnRound?: boolean;
}

interface WriteCall extends Caller {
  readonly work: Work;
  readonly options: WriteCallOptions;
  readonly deadline: number;
  readonly ticket: number;
  turnMs: number;
  settle(outcome: SqlOutcome): void;
}

const ACTION = "Cannot write to the database";
/** Each member's share of a round. */
const SLICE_MS = 20;
export const MAX_CALLS = 65_536;
const MAX_BATCH_CALLS = 256;
const MAX_BATCH_BYTES = 512 << 10;

export class Writer {
  readonly #group: SqliteGroup;
  readonly #machine: SqliteMachine;
  readonly #settings: WriterSettings;
  readonly #clock: Clock;
  readonly #budget: HostBudget;
  readonly #session: Session<Part, boolean>;
  readonly #coordinator: Coordinator;
  readonly #shedder: LoadShedder;
  readonly #quick = new QuickStatements();
  readonly #deadlocks = new DeadlockGuard<WriteCall>((blocked, why) =>
    this.#fail(blocked, notWritten("timeout", why))
  );
  /** The unsettled calls, oldest first. */
  readonly #calls = new Set<WriteCall>();
  /** The calls that the current round has run. */
  readonly #outcomes = new Map<WriteCall, SqlOutcome>();
  /**
   * The forwarded batch. The leader may run it until we get our next receipt.
   */
  #forwarded: { readonly id: number; readonly calls: WriteCall[] } | undefined;
  /** Batches forwarded by followers, each with its response callback. */
  readonly #batches = new Map<ForwardedBatch, () => void>();
  /** While calls run: the time at which this member's turn expires. */
  #turnEndsAt = Infinity;
  #isRunning = false;
  #refusal: RaftError | undefined;

  constructor(
    group: SqliteGroup,
    machine: SqliteMachine,
    budget: HostBudget,
    settings: WriterSettings,
  ) {
    this.#budget = budget;
    this.#group = group;
    this.#machine = machine;
    this.#settings = settings;
    this.#clock = settings.clock;
    this.#session = group.session();
    this.#shedder = new LoadShedder(
      this.#clock,
      settings.timeoutMs,
      () => this.#calls.size,
    );
    const take = (batch: ForwardedBatch) => this.#take(batch);
    this.#coordinator = new Coordinator(group, machine, this.#clock, take);
    group.closed.then(() => this.#failIfStopped());
  }

  /** Resolves with the result of `work` once its round is accepted. */
  submit(work: Work, options: WriteCallOptions): Promise<unknown> {
    const { clock, timeoutMs } = this.#settings;
    const { signal, turnMs = this.#settings.turnMs } = options;
    const deadline = clock.now() + (options.timeoutMs ?? timeoutMs);
    signal?.throwIfAborted();
    if (this.#refusal !== undefined) throw this.#refusal;
    if (this.#calls.size >= MAX_CALLS) {
      throw notWritten("overloaded", `${MAX_CALLS} writes are already waiting`);
    }
    const refusal = this.#shedder.check(deadline, ACTION, "notAppended");
    if (refusal !== null) throw refusal;
    const ticket = this.#shedder.admit(deadline);
    const { promise, reject, resolve } = Promise.withResolvers();
    const abort = () => settle({ error: signal?.reason });
    const expire = () => {
      this.#shedder.expired();
      this.#fail([call], this.#timeoutError());
    };
    const timer = clock.setTimer(expire, deadline - clock.now());
    const settle = (outcome: SqlOutcome) => {
      if (!this.#calls.delete(call)) return;
      clock.clearTimer(timer);
      if (signal !== undefined) removeOnAbort(signal, abort);
      if ("error" in outcome) reject(outcome.error);
      else resolve(outcome.value);
    };
    const check = () => {
      // Check the deadline directly, because timers cannot fire while SQLite
      // runs.
      if (clock.now() > deadline) expire();
      if (!this.#calls.has(call)) throw this.#timeoutError();
    };
    if (typeof work === "function") work = this.#deadlocks.watch(work);
    const call = {
      work,
      options,
      deadline,
      ticket,
      turnMs,
      promise,
      check,
      settle,
    };
    if (signal !== undefined) addOnAbort(signal, abort);
    this.#calls.add(call);
    this.#deadlocks.add(call);
    runDetached(() => this.#run());
    return promise;
  }

  /** Refuses further calls, and resolves when the waiting ones have settled. */
  async drain(): Promise<void> {
    this.#refusal ??= closedError();
    await Promise.allSettled(Array.from(this.#calls, (call) => call.promise));
  }

  #take(batch: ForwardedBatch): Promise<void> {
    return new Promise((respond) => {
      // A slow transaction of this member must not hold up the others.
      const isOverdue = this.#clock.now() > this.#turnEndsAt;
      if (isOverdue || this.#refusal !== undefined) return respond();
      this.#batches.set(batch, respond);
      this.#run();
    });
  }

  /** Runs rounds until no calls or batches remain. Never rejects. */
  async #run(): Promise<void> {
    if (this.#isRunning) return;
    this.#isRunning = true;
    while (this.#calls.size + this.#batches.size > 0) {
      // Yield, so that the previous round's callers can join the next one.
      await pause(this.#clock);
      if (this.#group.status().leader === null) this.#shedder.reset();
      this.#shedder.sample(this.#clock.now());
      try {
        await this.#step();
      } catch (cause) {
        this.#abandon(cause);
      }
    }
    this.#shedder.sample(this.#clock.now());
    this.#isRunning = false;
  }

  async #step(): Promise<void> {
    const { conf, id } = this.#group.status();
    if (conf.witnesses.includes(id)) {
      const why = `member ${id} is a witness and keeps no data`;
      this.#fail(this.#calls, notWritten("noState", why));
    }
    const isStopped = this.#failIfStopped();
    if (isStopped || !this.#coordinator.isLeader) {
      this.#respond([...this.#batches.keys()]);
      if (this.#calls.size === 0 || await this.#forward()) return;
    }
    // The first copy of a large database takes far longer than a turn.
    if (!this.#refresh()) return await this.#machine.scratch.prefetch();
    const [first] = this.#calls;
    const turnMs = first === undefined
      ? this.#settings.turnMs
      : Math.min(first.turnMs, first.deadline - this.#clock.now());
    if (!await this.#coordinator.claimTurn(turnMs)) return;
    const startedAt = this.#clock.now();
    while (!this.#refresh()) await pause(this.#clock);
    this.#takeReceipt();
    this.#turnEndsAt = startedAt + turnMs;
    if (!await this.#round(first?.turnMs ?? turnMs)) {
      this.#prepareRetry(this.#clock.now() - startedAt);
    }
    this.#outcomes.clear();
  }

  #refresh(): boolean {
    if (this.#group.status().stopped) throw closedError();
    return !this.#machine.isApplying && this.#machine.scratch.refresh();
  }

  /**
   * Forwards the oldest calls to the leader. Returns false if they must run
   * here.
   */
  async #forward(): Promise<boolean> {
    if (this.#forwarded !== undefined) return this.#takeReceipt();
    if (this.#group.status().leader === null) return false;
    const sent = new Map<WriteCall, readonly Statement[]>();
    let bytes = 0;
    for (const call of this.#calls) {
      const { options, work } = call;
      if (typeof work === "function" || options.foreignKeys === false) break;
      if (!this.#quick.has(work) || sent.size === MAX_BATCH_CALLS) break;
      bytes += encodeCbor(work).length;
      if (bytes > MAX_BATCH_BYTES) break;
      sent.set(call, work);
    }
    if (sent.size === 0) return false;
    const id = this.#newId();
    this.#forwarded = { id, calls: [...sent.keys()] };
    await this.#coordinator.forward({
      member: this.#group.id,
      id,
      after: this.#machine.summary.version,
      calls: [...sent.values()],
    });
    return this.#takeReceipt();
  }

  /** Settles the calls that the leader has run. Returns true if there were any. */
  #takeReceipt(): boolean {
    const receipt = this.#machine.summary.receipts.get(this.#group.id);
    if (!this.#forwarded || receipt?.batch !== this.#forwarded.id) return false;
    const { calls } = this.#forwarded;
    const isPurged = receipt.results.length === 0;
    if (isPurged) {
      const why = "a purge has removed the result";
      this.#fail(calls, notWritten("sessionExpired", why));
    }
    this.#forwarded = undefined;
    const outcomes = isPurged ? [] : decodeOutcomes(receipt.results);
    outcomes.forEach((outcome, at) => this.#deliver(calls[at], outcome));
    return outcomes.length > 0;
  }

  /** Runs one round on a fresh copy. Returns false if the machine refuses it. */
  async #round(turnMs: number): Promise<boolean> {
    const machine = this.#machine;
    const { scratch, state: { blockCount }, summary: { version } } = machine;
    const hasTime = this.#startSlice();
    let needsOwnRound = false;
    for (const call of this.#calls) {
      // A call that needs a longer turn begins a round of its own.
      if (call.turnMs > turnMs) break;
      if (call.options.needsOwnRound && this.#outcomes.size > 0) break;
      needsOwnRound = call.options.needsOwnRound === true;
      const outcome = await this.#budget.run(() => this.#execute(call), this);
      this.#outcomes.set(call, outcome);
      if (needsOwnRound || !hasTime()) break;
    }
    this.#turnEndsAt = Infinity;
    const batches = needsOwnRound ? [] : [...this.#batches.keys()];
    const receipts = await this.#runBatches(batches, version);
    if (scratch.connection.failure) throw scratch.connection.failure;
    if (!await this.#propose(version, blockCount, receipts)) return false;
    if (machine.summary.version === version + 1 && !machine.isApplying) {
      scratch.confirm();
    }
    this.#forwarded = undefined;
    for (const [call, outcome] of this.#outcomes) this.#deliver(call, outcome);
    this.#respond(batches);
    return true;
  }

  #deliver(call: WriteCall | undefined, outcome: SqlOutcome): void {
    if (!call || !this.#calls.has(call)) return this.#shedder.progressed();
    this.#shedder.served(call.ticket);
    call.settle(outcome);
  }

  async #execute(call: WriteCall): Promise<SqlOutcome> {
    const { check, options, work } = call;
    try {
      // The caller may have given up while the call waited for the budget.
      check();
      if (typeof work === "function") return { value: await work(call) };
      const { connection } = this.#machine.scratch;
      const hasTime = this.#startSlice();
      const value = connection.runAll(work, options, check);
      if (connection.isPlain && hasTime()) this.#quick.add(work);
      else this.#quick.delete(work);
      return { value };
    } catch (error) {
      return { error };
    }
  }

  /** Returns the receipts of the round, including that of this member. */
  async #runBatches(
    batches: readonly ForwardedBatch[],
    base: number,
  ): Promise<Receipt[]> {
    const { scratch, summary } = this.#machine;
    const receipts: Receipt[] = [[this.#group.id, 0, new Uint8Array()]];
    const room = this.#settings.partBytes / batches.length;
    for (const batch of batches) {
      const { after, id, member } = batch;
      const isFenced = (summary.receipts.get(member)?.version ?? 0) > after ||
        receipts.some(([other]) => other === member);
      if (isFenced || after > base) continue;
      const run = () =>
        runBatch(scratch.connection, batch, room, this.#startSlice());
      const results = await this.#budget.run(run, this);
      receipts.push([member, id, results]);
    }
    return receipts;
  }

  /**
   * Proposes the changes in parts. A concurrent state change is harmless: it
   * bumps the version, so the machine rejects them.
   */
  async #propose(
    base: number,
    oldCount: number,
    receipts: Receipt[],
  ): Promise<boolean> {
    const { scratch } = this.#machine;
    const { blockCount, blocks } = scratch.collect(oldCount);
    const head = { member: this.#group.id, round: this.#newId(), base };
    const commit = { blockCount, receipts, isImport: scratch.isImport };
    const step = Math.ceil(this.#settings.partBytes / BLOCK_BYTES);
    let { timeoutMs } = this.#settings;
    for (const { deadline } of this.#outcomes.keys()) {
      timeoutMs = Math.max(timeoutMs, deadline - this.#clock.now());
    }
    for (let position = 0;; position++) {
      const rest = blocks.subarray(position * step);
      const patches = scratch.diff(rest.subarray(0, step), base + 1);
      const isLast = rest.length <= step;
      const part = { ...head, position, patches, ...isLast && { commit } };
      try {
        // If its outcome is unknown, the session sends the same part again.
        const { result } = await this.#session.propose(part, { timeoutMs });
        if (isLast || !result) return result;
      } catch (error) {
        if (!isRaftError(error)) throw error;
        const calls = [...this.#outcomes.keys()];
        if (!isLast || error.outcome === "notAppended") this.#outcomes.clear();
        this.#fail(calls, error);
        this.#respond([...this.#batches.keys()]);
        return false;
      }
    }
  }

  #prepareRetry(attemptMs: number): void {
    for (const call of this.#outcomes.keys()) {
      call.turnMs += 2 * attemptMs;
      if (call.options.retry !== false) continue;
      const why =
        "another member wrote during the transaction. Run it again, or raise its turnMs";
      call.settle({ error: notWritten("writeConflict", why) });
    }
  }

  /** Handles a file error, which can only occur before a round's last part. */
  #abandon(cause: unknown): void {
    this.#outcomes.clear();
    this.#turnEndsAt = Infinity;
    this.#respond([...this.#batches.keys()]);
    if (this.#failIfStopped()) return;
    const message = `${ACTION}: ${messageOf(cause)}`;
    this.#fail(this.#calls, new RaftError("storageFailed", message, { cause }));
    this.#machine.scratch.discard();
  }

  /** If the member has stopped, fails all calls and returns true. */
  #failIfStopped(): boolean {
    const { stopped } = this.#group.status();
    if (stopped === null) return false;
    this.#refusal = notWritten(stopped.code, stopped.message);
    this.#fail(this.#calls, this.#refusal);
    return true;
  }

  #fail(calls: Iterable<WriteCall>, error: RaftError): void {
    for (const call of calls) {
      const isInDoubt = this.#outcomes.has(call) ||
        this.#forwarded?.calls.includes(call);
      const outcome = isInDoubt ? "unknown" : "notAppended";
      call.settle({ error: withOutcome(error, outcome) });
    }
  }

  #respond(batches: readonly ForwardedBatch[]): void {
    for (const batch of batches) {
      this.#batches.get(batch)?.();
      this.#batches.delete(batch);
    }
  }

  #timeoutError(): RaftError {
    const { reasons } = this.#group.explain();
    return notWritten(
      "timeout",
      ["timeoutMs has passed", ...this.#deadlocks.reasons, ...reasons].join(
        "; ",
      ),
    );
  }

  /** Returns a function that is true for the next {@linkcode SLICE_MS}. */
  #startSlice(): () => boolean {
    const endsAt = this.#clock.now() + SLICE_MS;
    return () => this.#clock.now() < endsAt;
  }

  #newId(): number {
    return uniqueInteger(() => this.#clock.random());
  }
}

function notWritten(code: RaftError["code"], why: string): RaftError {
  return new RaftError(code, `${ACTION}: ${why}`, {
    outcome: "notAppended",
  });
}
