/**
 * Turns the writes of one member into rounds.
 *
 * A round runs the waiting calls on the scratch copy, each in its own
 * transaction, and proposes the changed bytes. If the machine refuses them
 * because another round came first, the calls run again. Callers learn nothing
 * before their round is accepted, not even an error, since it may come from an
 * outdated state.
 *
 * A follower forwards its statements to the leader, because one round for all
 * members is several times faster than passing the write lock around.
 *
 * @module
 */
import { decodeOwnCbor, encodeCbor } from "../codec/cbor.ts";
import { isRaftError, messageOf, RaftError } from "../contracts/errors.ts";
import { withOutcome } from "../host/writes/proposal_errors.ts";
import type { Session } from "../host/writes/session.ts";
import type { WaitOptions } from "../host/options.ts";
import { runDetached } from "../util/async_context.ts";
import type { Clock } from "../util/clock.ts";
import { uniqueInteger } from "../util/random.ts";
import { noop } from "../util/tasks.ts";
import {
  estimateBytes,
  MAX_BATCH_BYTES,
  SLICE_MS,
  startSlice,
  takeBatch,
} from "./batches.ts";
import {
  Coordinator,
  type ForwardedBatch,
  type SqliteGroup,
} from "./coordinator.ts";
import type { ForwardedReply } from "./engine.ts";
import { pause } from "./files.ts";
import { BLOCK_BYTES } from "../codec/sqlite_blocks.ts";
import type { Part, Receipt } from "../codec/sqlite_format.ts";
import type { SqliteMachine } from "./machine.ts";
import type { ReaderSettings, SqlReader } from "./reader.ts";
import type { Changes } from "./scratch.ts";
import { fromPlain, type SqlOutcome } from "./sql_error.ts";
import type { Statement } from "./statements.ts";
import type { Thread } from "./thread.ts";
import {
  ACTION,
  type Caller,
  notWritten,
  type WriteCall,
  WriteQueue,
} from "./write_queue.ts";

export interface WriterSettings extends ReaderSettings {
  /** How long the write lock lasts after its last renewal. */
  readonly holdMs: number;
  /** Size limit per entry, applied separately to blocks and to results. */
  readonly partBytes: number;
}

/** What a database shares with its transactions. */
export interface Context extends WriterSettings {
  readonly group: SqliteGroup;
  readonly machine: SqliteMachine;
  readonly reader: SqlReader;
  readonly writer: Writer;
}

export class Writer {
  readonly queue: WriteQueue;
  readonly #group: SqliteGroup;
  readonly #machine: SqliteMachine;
  readonly #settings: WriterSettings;
  readonly #clock: Clock;
  readonly #session: Session<Part, boolean>;
  readonly #coordinator: Coordinator;
  /** Batches forwarded by followers, each with its response callback. */
  readonly #batches = new Map<ForwardedBatch, () => void>();
  /** True while a slow read-only transaction occupies the scratch copy. */
  #declinesBatches = false;
  /** Grows while renewals arrive too late, as from a process that blocks. */
  #extraHoldMs = 0;
  #isRunning = false;

  constructor(
    group: SqliteGroup,
    machine: SqliteMachine,
    settings: WriterSettings,
  ) {
    this.#group = group;
    this.#machine = machine;
    this.#settings = settings;
    this.#clock = settings.clock;
    this.#session = group.session();
    this.queue = new WriteQueue(group, settings);
    const take = (batch: ForwardedBatch) => this.#take(batch);
    this.#coordinator = new Coordinator(group, machine, this.#clock, take);
  }

  /** Resolves with the result of `work` once its round is accepted. */
  submit(
    work: WriteCall["work"],
    options: WriteCall["options"],
  ): Promise<unknown> {
    const promise = this.queue.add(work, options);
    runDetached(() => this.#run());
    return promise;
  }

  /** Runs work that may commit several times, in a round of its own. */
  isolate<T>(
    work: (thread: Thread) => Promise<T>,
    options: WaitOptions,
  ): Promise<T> {
    const run = (caller: Caller) => this.#machine.scratch.isolate(work, caller);
    return this.submit(run, { ...options, needsOwnRound: true }) as Promise<T>;
  }

  #take(batch: ForwardedBatch): Promise<void> {
    return new Promise((respond) => {
      if (this.#declinesBatches || this.queue.refusal) return respond();
      this.#batches.set(batch, respond);
      this.#run();
    });
  }

  /** Runs rounds until no calls or batches remain. Never rejects. */
  async #run(): Promise<void> {
    if (this.#isRunning) return;
    this.#isRunning = true;
    while (this.queue.calls.size + this.#batches.size > 0) {
      // Yield, so that the previous round's callers can join the next one.
      await pause(this.#clock);
      this.queue.sample();
      try {
        await this.#step();
      } catch (cause) {
        this.#abandon(cause);
      }
    }
    this.queue.sample();
    this.#isRunning = false;
  }

  async #step(): Promise<void> {
    const { conf, id } = this.#group.status();
    if (conf.witnesses.includes(id)) {
      const why = `member ${id} is a witness and keeps no data`;
      this.queue.fail(this.queue.calls, notWritten("noState", why));
    }
    const isStopped = this.queue.failIfStopped();
    await this.#runReadOnly();
    if (isStopped || !this.#coordinator.isLeader) {
      this.#respond();
      if (await this.#forward()) return;
    }
    if (this.#batches.size === 0 && this.queue.waiting().next().done) return;
    const { scratch } = this.#machine;
    // The first copy of a large database is no reason to hold up the others.
    await scratch.use(noop);
    const holdMs = this.#settings.holdMs + this.#extraHoldMs;
    await this.#coordinator.withLock(holdMs, async () => {
      const startedAt = this.#clock.now();
      const isAccepted = await scratch.use(() => this.#round());
      const roundMs = this.#clock.now() - startedAt;
      this.#extraHoldMs = isAccepted || !scratch.version ? 0 : 2 * roundMs;
      if (!isAccepted) this.#failUnrepeatable();
      this.queue.outcomes.clear();
    });
  }

  /** Read-only transactions have passed a barrier, so they need no round. */
  async #runReadOnly(): Promise<void> {
    const hasTime = startSlice(() => this.#clock.now());
    // Members that get no receipt take the write lock instead.
    const decline = () => {
      this.#declinesBatches = true;
      this.#respond();
    };
    for (const call of this.queue.readOnlyCalls) {
      const timer = this.#clock.setTimer(decline, SLICE_MS);
      try {
        const run = () => this.#execute(call);
        this.queue.deliver(call, await this.#machine.scratch.use(run));
      } finally {
        this.#clock.clearTimer(timer);
        this.#declinesBatches = false;
      }
      if (!hasTime()) break;
    }
  }

  /**
   * Forwards the oldest calls to the leader. Returns false if they must run
   * here.
   */
  async #forward(): Promise<boolean> {
    if (this.queue.forwarded !== undefined) return this.#takeReceipt();
    if (this.#group.status().leader === null) return false;
    const { timeoutMs } = this.#settings;
    // The leader gives a statement only the default time.
    const calls = takeBatch(
      this.queue.waiting(),
      ({ options, work }) =>
        typeof work === "function" || options.foreignKeys === false ||
          Number(options.timeoutMs) > timeoutMs ||
          estimateBytes(work) > MAX_BATCH_BYTES
          ? undefined
          : work,
    );
    if (calls.length === 0) return false;
    const id = this.#newId();
    this.queue.forwarded = { id, calls };
    await this.#coordinator.forward({
      member: this.#group.id,
      id,
      after: this.#machine.summary.version,
      calls: calls.map(({ work }) => work as readonly Statement[]),
    });
    return this.#takeReceipt();
  }

  /** Settles the calls that the leader has run. Returns true if there were any. */
  #takeReceipt(): boolean {
    const receipt = this.#machine.summary.receipts.get(this.#group.id);
    const { calls, id } = this.queue.forwarded ?? {};
    if (!calls || !receipt || receipt.batch !== id) return false;
    this.queue.forwarded = undefined;
    if (receipt.results.length === 0) {
      const why = "a purge has removed the result";
      const error = withOutcome(notWritten("sessionExpired", why), "unknown");
      for (const call of calls) call.settle({ error });
      return false;
    }
    const replies = decodeOwnCbor(receipt.results) as ForwardedReply[];
    for (const [at, reply] of replies.entries()) {
      const outcome = "errcode" in reply ? fromPlain(reply) : { value: reply };
      this.queue.deliver(calls[at], outcome);
    }
    return replies.length > 0;
  }

  /** Runs one round. Returns false if the machine refuses it, or its copy is lost. */
  async #round(): Promise<boolean> {
    const machine = this.#machine;
    const { scratch } = machine;
    const [version = 0, oldCount] = [scratch.version, scratch.begin()];
    this.#takeReceipt();
    const isShared = await this.#runCalls();
    const batches = isShared ? [...this.#batches.keys()] : [];
    const receipts = await this.#runBatches(batches, version);
    const changes = scratch.version === version &&
      await scratch.collect(oldCount);
    if (!changes) {
      // The statement that has cost the copy must not run again.
      this.#respond(batches);
      return false;
    }
    if (!await this.#propose(version, changes, receipts)) return false;
    if (machine.summary.version === version + 1 && !machine.isApplying) {
      scratch.confirm();
    }
    this.queue.forwarded = undefined;
    for (const [call, outcome] of this.queue.outcomes) {
      this.queue.deliver(call, outcome);
    }
    this.#respond(batches);
    return true;
  }

  /** Runs this member's share of a round. Returns true if others may join it. */
  async #runCalls(): Promise<boolean> {
    const { scratch } = this.#machine;
    const hasTime = startSlice(() => this.#clock.now());
    do {
      const [first] = this.queue.waiting();
      if (first === undefined) break;
      if (first.options.needsOwnRound && this.queue.outcomes.size > 0) break;
      if (typeof first.work === "function") {
        this.queue.outcomes.set(first, await this.#execute(first));
      } else await this.#runStatements();
      this.queue.committing = [];
      if (first.options.needsOwnRound || scratch.version === undefined) {
        return false;
      }
    } while (hasTime());
    return true;
  }

  /** Runs a call whose work is a function. */
  async #execute(call: WriteCall): Promise<SqlOutcome> {
    const { check, options: { needsOwnRound, signal }, work } = call;
    const run = async () => {
      check();
      return typeof work === "function" && await work(call);
    };
    try {
      // An abort ends a long operation, but is not worth a copy otherwise.
      const abort = needsOwnRound ? signal : undefined;
      return { value: await this.#limit(run(), [call], abort) };
    } catch (error) {
      return { error };
    }
  }

  /** Runs the oldest calls that consist of statements, as one job. */
  async #runStatements(): Promise<void> {
    const calls = this.queue.committing = takeBatch(
      this.queue.waiting(),
      ({ work }) => typeof work === "function" ? undefined : work,
    );
    const now = this.#clock.now();
    const writes = calls.map(({ deadline, options, work }) => ({
      statements: work as readonly Statement[],
      foreignKeys: options.foreignKeys,
      timeLeftMs: deadline - now,
    }));
    const job = this.#machine.scratch.thread.call("write", writes);
    const outcomes = await this.#limit(job, calls) ?? [];
    for (const [at, outcome] of outcomes.entries()) {
      const call = calls[at] as WriteCall;
      if (this.#clock.now() > call.deadline) {
        this.queue.fail([call], this.queue.timeoutError());
      }
      this.queue.outcomes.set(call, fromPlain(outcome));
    }
  }

  #limit<T>(
    work: Promise<T>,
    calls: readonly WriteCall[],
    signal?: AbortSignal,
  ): Promise<T | undefined> {
    const hasCaller = () => calls.some((call) => this.queue.calls.has(call));
    const { timeoutMs } = this.#settings;
    return this.#machine.scratch.limit(work, timeoutMs, hasCaller, signal);
  }

  /** Returns the time that the most patient caller has left, or the default. */
  #timeFor(calls: Iterable<WriteCall>): number {
    let { timeoutMs } = this.#settings;
    for (const { deadline } of calls) {
      timeoutMs = Math.max(timeoutMs, deadline - this.#clock.now());
    }
    return timeoutMs;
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
      const job = scratch.thread.call("writeForwarded", batch.calls, room);
      const replies = await this.#limit(job, []);
      if (replies === undefined) break;
      receipts.push([member, id, encodeCbor(replies)]);
    }
    return receipts;
  }

  /**
   * Proposes the changes in parts. A concurrent state change is harmless: it
   * bumps the version, so the machine rejects them.
   */
  async #propose(
    base: number,
    { blockCount, blocks }: Changes,
    receipts: Receipt[],
  ): Promise<boolean> {
    const { scratch } = this.#machine;
    const head = { member: this.#group.id, round: this.#newId(), base };
    const commit = { blockCount, receipts, isImport: scratch.isImport };
    const step = Math.ceil(this.#settings.partBytes / BLOCK_BYTES);
    const { outcomes } = this.queue;
    const timeoutMs = this.#timeFor(outcomes.keys());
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
        const calls = [...outcomes.keys()];
        if (!isLast || error.outcome === "notAppended") outcomes.clear();
        this.queue.fail(calls, error);
        this.#respond();
        return false;
      }
    }
  }

  #failUnrepeatable(): void {
    for (const call of this.queue.outcomes.keys()) {
      if (call.options.retry !== false) continue;
      const why =
        "this member lost the write lock during the transaction. Run it again";
      call.settle({ error: notWritten("writeConflict", why) });
    }
  }

  /** Handles a file error, which can only occur before a round's last part. */
  #abandon(cause: unknown): void {
    const { queue } = this;
    queue.outcomes.clear();
    queue.committing = [];
    this.#respond();
    if (queue.failIfStopped()) return;
    const message = `${ACTION}: ${messageOf(cause)}`;
    queue.fail(queue.calls, new RaftError("storageFailed", message, { cause }));
  }

  #respond(batches = [...this.#batches.keys()]): void {
    for (const batch of batches) {
      this.#batches.get(batch)?.();
      this.#batches.delete(batch);
    }
  }

  #newId(): number {
    return uniqueInteger(() => this.#clock.random());
  }
}
