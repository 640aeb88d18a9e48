/**
 * The reads of one member (thesis §6.4). `add` queues a read, `flush` requests one
 * read index for the whole queue, `confirm` receives it, and `serve` runs the
 * queries once that index is applied. Lease reads and stale reads go straight to
 * `serve`. No read waits beyond its deadline (H98, H124).
 *
 * @module
 */
import { actionError, type RaftError } from "../../contracts/errors.ts";
import type { ReadState } from "../../core/ready.ts";
import type { LogIndex, MemberId, Term } from "../../core/types.ts";
import { runDetached } from "../../util/async_context.ts";
import { isObject } from "../../util/is_object.ts";
import { requestNumberBase } from "../../util/random.ts";
import { isInstance } from "../../util/realm.ts";
import { countOf } from "../../util/wording.ts";
import type { MemberContext } from "../context/context.ts";
import type { Share } from "../limits/shared_limits.ts";
import type { ReadOptions } from "../options.ts";
import { MemberShedder } from "../limits/host_backlog.ts";
import { EXEMPT } from "../limits/load_shedder.ts";
import {
  type ForwardableWait,
  PendingCall,
  PendingCalls,
} from "../calls/pending_call.ts";
import type { Proposals } from "../writes/proposals.ts";

/**
 * Limits concurrent heartbeat rounds; further reads share the next one.
 * Otherwise, a steady stream of reads would start a round in every turn.
 */
const MAX_ROUNDS = 4;
/** Bounds the answers that are held at once, even if the clock stands still. */
const MAX_SLICE_COUNT = 256;

/** A query, and the index that the member must apply before it answers. */
interface Query<Q> {
  readonly value: Q;
  readonly minIndex: LogIndex;
}

/** One read. A barrier is a read without a query. */
class Read<Q, A> extends PendingCall<A> {
  readonly query: Query<Q> | null;
  readonly forward: boolean;
  /**
   * True if the read relies on a lease. The lease must still be valid after the
   * query.
   */
  isLeased = false;
  isStale = false;

  constructor(
    query: Query<Q> | null,
    wait: ForwardableWait,
    resolve: (answer: A) => void,
    reject: (error: unknown) => void,
  ) {
    super(wait, resolve, reject);
    this.query = query;
    this.forward = wait.forward;
  }
}

/** Reads that one round of heartbeats confirms. */
interface Round<Q, A> {
  readonly reads: readonly Read<Q, A>[];
  /**
   * One context per attempt. A response to any of them confirms the round,
   * because all its reads began before the first attempt.
   */
  readonly contexts: number[];
  requestedAt: number;
}

/** Reads that are answered when their confirmed index is applied (H101). */
interface Confirmed<Q, A> {
  readonly reads: Read<Q, A>[];
  readonly index: LogIndex;
}

/** All unanswered reads of one member. */
export class Reads<Q, A> {
  readonly #context: MemberContext<unknown, unknown, Q, A>;
  readonly #calls: PendingCalls<Read<Q, A>>;
  readonly #proposals: Pick<Proposals<unknown>, "add">;
  readonly #share: Share;
  readonly #shedder: MemberShedder;
  /** Asynchronous queries that the machine has not answered yet. */
  #runningCount = 0;
  /**
   * Reads that wait for the next round of heartbeats, oldest first. Some may be
   * settled already.
   */
  #queue: Read<Q, A>[] = [];
  /** True if the queue has to wait for the next tick or the next leader. */
  #blocked = false;
  /** Rounds that are not confirmed, oldest first; at most `MAX_ROUNDS`. */
  #rounds: Round<Q, A>[] = [];
  #confirmed: Confirmed<Q, A>[] = [];
  /**
   * Reads that wait only for their `minIndex`. That can take a long time, so
   * they are kept out of `#confirmed`, which is scanned on every read.
   */
  #parked: Set<Read<Q, A>> | undefined;
  /** No read in `#parked` waits for a lower index. */
  #lowestParkedIndex: LogIndex = Infinity;
  /** Reads that wait for a write. See `DefinedHooks.prerequisiteOf`. */
  #provisional: Read<Q, A>[] = [];
  #isWriting = false;
  /** The leader has been asked to report the commits up to this index. */
  #requestedCommit: LogIndex = 0;
  /** The context of the latest ReadIndex request. */
  #lastContext: number;
  /**
   * Term of this member when it last requested a round or noticed a new leader.
   */
  #term: Term = 0;
  /** The leader of `#term`, or `null` if it was unknown. */
  #leader: MemberId | null = null;

  constructor(
    context: MemberContext<unknown, unknown, Q, A>,
    proposals: Pick<Proposals<unknown>, "add">,
  ) {
    this.#context = context;
    this.#proposals = proposals;
    this.#shedder = new MemberShedder(
      context.engine.limits.readBacklog,
      context,
      () => this.#countRunnable(),
    );
    this.#calls = new PendingCalls({
      shedder: this.#shedder,
      onSettled: (read) => this.#parked?.delete(read),
      measured: { kind: "read", engine: context.engine },
    });
    this.#share = context.share("reads", {
      ownLimit: context.settings.core.maxPendingReads,
      measure: () => this.#calls.count,
    });
    this.#lastContext = requestNumberBase(context.clock);
  }

  get pendingCount(): number {
    return this.#calls.count;
  }

  get hasQueue(): boolean {
    return this.#queue.length > 0;
  }

  /** True if {@linkcode flush} has something to request from the core. */
  get canFlush(): boolean {
    return this.#queue.length > 0 && !this.#blocked &&
      this.#rounds.length < MAX_ROUNDS;
  }

  /**
   * True if {@linkcode serve} can answer a read. While the machine works, reads
   * wait here, so that they can expire.
   */
  get canServe(): boolean {
    const { appliedIndex, internals, pending } = this.#context.runner;
    if (pending !== undefined || internals.cache?.isDamaged()) return false;
    if (this.#lowestParkedIndex <= appliedIndex) return true;
    for (const { index } of this.#confirmed) {
      if (index <= appliedIndex) return true;
    }
    return false;
  }

  /** Adds a read. One that needs no round of heartbeats may be answered at once. */
  add(
    query: Q,
    wait: ForwardableWait,
    { consistency = "linearizable", minIndex = 0 }: ReadOptions = {},
  ): Promise<A> {
    const answer = this.#admit({ value: query, minIndex }, wait, (read) => {
      if (consistency === "stale") this.#addStale(read);
      else if (consistency === "lease" && this.#holdsLease()) {
        this.#addLeased(read);
      } else this.#enqueue(read);
    });
    const { budget } = this.#context.engine;
    // One write can rerun many live queries, so they wait for the next turn
    // instead of overtaking other reads.
    const canServeNow = consistency !== "linearizable" &&
      !this.#isLive(query) && this.canServe;
    if (canServeNow && budget.admit(this)) runDetached(() => this.serve());
    // A quiesced member enforces no deadlines, so wake it if reads remain
    // pending, for example behind a slow query.
    if (this.#calls.count > 0) this.#context.wake();
    return answer;
  }

  /**
   * Resolves when this member has applied all previously acknowledged writes.
   */
  barrier(wait: ForwardableWait): Promise<unknown> {
    const reached = this.#admit(null, wait, (read) => this.#enqueue(read));
    this.#context.wake();
    return reached;
  }

  /** Requests one round for all queued reads. */
  flush(now: number): void {
    this.#requestCommit();
    if (!this.canFlush) return;
    const { core } = this.#context;
    this.#redirectUnforwardable();
    const reads = this.#queue.filter((read) => !read.isSettled);
    this.#queue = [];
    if (reads.length === 0) return;
    if (core.role !== "leader" && core.leader === null) {
      this.#queue = reads;
      this.#blocked = true;
      return;
    }
    const round: Round<Q, A> = { reads, contexts: [], requestedAt: now };
    this.#rounds.push(round);
    this.#requestIndex(round, now);
  }

  /**
   * Handles the confirmation of a round. Ignores the contexts of dropped
   * rounds.
   */
  confirm(state: ReadState): void {
    const round = this.#rounds.find(({ contexts }) =>
      contexts.includes(state.context)
    );
    if (round === undefined) return;
    this.#drop(round);
    this.#confirmed.push({ reads: [...round.reads], index: state.index });
  }

  /**
   * If the leader or the term has changed, queues the unconfirmed reads again,
   * so that the new leader confirms them (H96).
   */
  leaderChanged(): void {
    const { core } = this.#context;
    this.#blocked = false;
    if (core.term === this.#term && core.leader === this.#leader) return;
    this.#term = core.term;
    this.#leader = core.leader;
    this.#requestedCommit = 0;
    const reads = this.#rounds.flatMap((round) => round.reads)
      .filter((read) => !read.isSettled);
    this.#rounds = [];
    if (reads.length > 0) this.#queue = [...reads, ...this.#queue];
  }

  /**
   * Called on every tick. Retries unanswered requests, and rejects reads whose
   * deadline has passed.
   */
  tick(now: number): void {
    this.leaderChanged();
    this.#shedder.sample(now);
    if (!this.#isWriting) this.#repeatProvisional();
    if (this.#calls.count === 0 && !this.hasQueue) return;
    for (const round of this.#rounds) {
      if (now - round.requestedAt < this.#context.electionMs / 2) continue;
      if (round.reads.every((read) => read.isSettled)) this.#drop(round);
      else this.#requestIndex(round, now);
    }
    if (!this.#calls.expire(now, (read) => this.#timeoutError(read))) return;
    this.#confirmed = this.#confirmed.map(({ index, reads }) => ({
      index,
      reads: reads.filter((read) => !read.isSettled),
    })).filter(({ reads }) => reads.length > 0);
  }

  /**
   * Answers reads whose read index is applied, until the turn's budget is spent.
   * Requires {@linkcode canServe}, and that the budget has admitted the caller.
   */
  serve(): void {
    const reads = this.#takeRunnable();
    for (const [at, read] of reads.entries()) {
      if (at > 0 && !this.#context.engine.budget.hasTime) {
        this.#confirmed.unshift({ reads: reads.slice(at), index: 0 });
        return;
      }
      this.#runQuery(read);
    }
  }

  /** Rejects all reads because the member is stopping. */
  stop(): void {
    this.#shedder.leaveHost();
    this.#calls.stop(() => this.#context.stopError());
    this.#queue = [];
    this.#rounds = [];
    this.#confirmed = [];
  }

  #admit(
    query: Query<Q> | null,
    wait: ForwardableWait,
    enqueue: (read: Read<Q, A>) => void,
  ): Promise<A> {
    // Barriers cost the machine nothing, and health checks and feeds rely on them.
    // Live queries limit their own runs, and a refusal would end them.
    const mayShed = query !== null && !this.#isLive(query.value);
    const refusal = this.#checkLimits(wait) ??
      (mayShed ? this.#shedder.checkCall(wait, "Cannot read") : null);
    if (refusal !== null) return this.#calls.refuse(refusal);
    return new Promise((resolve, reject) => {
      const read = new Read<Q, A>(query, wait, resolve, reject);
      if (query !== null) read.ticket = this.#shedder.admitCall(wait);
      enqueue(read);
      this.#calls.add(read);
    });
  }

  #enqueue(read: Read<Q, A>): void {
    this.#whenOwner(() => this.#queue.push(read));
  }

  /**
   * Adds a read that relies on the leader's lease. The lease must be valid
   * before and after the query. Otherwise, the read waits for a round of
   * heartbeats (H95).
   */
  #addLeased(read: Read<Q, A>): void {
    const { commitIndex } = this.#context.core;
    read.isLeased = true;
    this.#whenOwner(() => this.#addConfirmed(read, commitIndex));
  }

  /**
   * Confirms storage ownership before a read. Incoming messages normally do
   * that, but lease reads and single-voter reads involve none.
   */
  #whenOwner(work: () => void): void {
    let isLate = false;
    this.#context.engine.ownership.pass(() => {
      work();
      if (isLate) this.#context.wake();
    });
    isLate = true;
  }

  /** Groups reads with the same read index, because `serve` scans the list. */
  #addConfirmed(read: Read<Q, A>, index: LogIndex): void {
    const last = this.#confirmed.at(-1);
    if (last?.index === index) last.reads.push(read);
    else this.#confirmed.push({ reads: [read], index });
  }

  #park(read: Read<Q, A>, minIndex: LogIndex): void {
    this.#parked ??= new Set();
    this.#parked.add(read);
    this.#lowestParkedIndex = Math.min(this.#lowestParkedIndex, minIndex);
    this.#context.wake();
  }

  /**
   * Asks for a read index if a parked read's entry has arrived without its
   * commit. The response is ignored, but the request stops the leader from
   * holding back its commit notices.
   */
  #requestCommit(): void {
    const { core } = this.#context;
    const index = this.#lowestParkedIndex;
    if (index > core.lastIndex || core.role !== "follower") return;
    if (index <= Math.max(core.commitIndex, this.#requestedCommit)) return;
    this.#requestedCommit = core.lastIndex;
    core.readIndex(++this.#lastContext);
  }

  /** Lets `serve` answer the reads whose `minIndex` is applied. */
  #unpark(appliedIndex: LogIndex): void {
    const parked = this.#parked ?? [];
    this.#parked = undefined;
    this.#lowestParkedIndex = Infinity;
    for (const read of parked) {
      const minIndex = read.query?.minIndex ?? 0;
      if (minIndex > appliedIndex) this.#park(read, minIndex);
      else this.#addConfirmed(read, 0);
    }
  }

  /** Reads that wait for an index cost nothing, so they do not count as load. */
  #countRunnable(): number {
    let count = this.#runningCount;
    for (const { index, reads } of this.#confirmed) {
      if (index <= this.#context.runner.appliedIndex) count += reads.length;
    }
    return count;
  }

  /** Returns an error if no more reads can be accepted, or else `null`. */
  #checkLimits({ signal }: ForwardableWait): unknown {
    if (signal?.aborted === true) return signal.reason;
    const { count } = this.#calls;
    const { maxPendingReads } = this.#context.settings.core;
    if (count < maxPendingReads && this.#share.admits(0)) return null;
    const scope = count < maxPendingReads ? " for all groups of this host" : "";
    return actionError(
      "overloaded",
      "Cannot read",
      `${
        countOf(count, "read is", "reads are")
      } already waiting, and the limit is ${maxPendingReads}${scope} (maxPendingReads)`,
    );
  }

  /** Refers the callers that passed `forward: false` to the leader. */
  #redirectUnforwardable(): void {
    const { core } = this.#context;
    const { leader, role } = core;
    if (role === "leader" || leader === null) return;
    for (const read of this.#queue) {
      if (read.isSettled || read.forward) continue;
      // Wake up, or a quiesced follower would keep redirecting to a dead
      // leader.
      core.wake();
      const reason = `member ${leader} is the leader, and forward is false`;
      const error = actionError("notLeader", "Cannot read", reason, { leader });
      this.#calls.reject(read, error);
    }
  }

  /**
   * Asks the core to confirm the reads of a round. Each request gets a new
   * context. If there is no leader, a later tick retries the request.
   */
  #requestIndex(round: Round<Q, A>, now: number): void {
    const { core } = this.#context;
    const context = ++this.#lastContext;
    this.#term = core.term;
    this.#leader = core.leader;
    round.contexts.push(context);
    round.requestedAt = now;
    core.readIndex(context);
  }

  /**
   * A machine with its own disk can be ahead of the entry with the history id,
   * which a cursor needs. The read then waits, but only for the local replay.
   */
  #addStale(read: Read<Q, A>): void {
    const { core, runner } = this.#context;
    read.isStale = true;
    const index = Math.min(core.commitIndex, runner.stateIndex);
    const needsHistoryId = runner.isReplaying && runner.historyId === null;
    this.#addConfirmed(read, needsHistoryId ? index : 0);
  }

  #drop(round: Round<Q, A>): void {
    this.#rounds = this.#rounds.filter((other) => other !== round);
  }

  /** Dequeues a slice of reads whose queries can run, and resolves barriers. */
  #takeRunnable(): Read<Q, A>[] {
    const { appliedIndex } = this.#context.runner;
    if (this.#lowestParkedIndex <= appliedIndex) this.#unpark(appliedIndex);
    const runnable: Read<Q, A>[] = [];
    this.#confirmed = this.#confirmed.filter(({ index, reads }) => {
      if (index > appliedIndex) return true;
      for (const read of reads.splice(0, MAX_SLICE_COUNT - runnable.length)) {
        if (read.isSettled || this.#requeueIfLeaseExpired(read)) continue;
        // A barrier has no value.
        if (read.query === null) this.#calls.resolve(read, undefined as A);
        else if (read.query.minIndex <= appliedIndex) runnable.push(read);
        else this.#park(read, read.query.minIndex);
      }
      return reads.length > 0;
    });
    return runnable;
  }

  #isLive(query: Q): boolean {
    return this.#context.runner.internals.defined !== undefined &&
      isObject(query) && query.subscriber !== undefined;
  }

  #runQuery(read: Read<Q, A>): void {
    let answer: A | Promise<A>;
    try {
      answer = this.#context.runner.query(read.query?.value as Q);
    } catch (error) {
      return this.#calls.fail(read, error);
    }
    if (!isInstance(answer, Promise)) return this.#finish(read, answer as A);
    this.#runningCount++;
    const end = (settle: () => void) => {
      this.#runningCount--;
      if (read.isSettled) this.#shedder.served(read.ticket);
      else settle();
    };
    answer.then(
      (value) => end(() => this.#finish(read, value)),
      (error) => end(() => this.#calls.fail(read, error)),
    );
  }

  /** Resolves the read, unless its lease has ended meanwhile (H95). */
  #finish(read: Read<Q, A>, answer: A): void {
    if (read.isSettled || this.#requeueIfLeaseExpired(read)) return;
    const { core, runner } = this.#context;
    const request = runner.internals.defined?.prerequisiteOf(answer);
    const canWrite = !this.#isWriting && core.leader !== null;
    if (request !== undefined && canWrite) this.#write(request);
    // A stale read never waits for other members.
    if (request === undefined || read.isStale) {
      this.#calls.resolve(read, answer);
    } else this.#provisional.push(read);
  }

  /** If the write fails, the next tick reruns the reads, which retries it. */
  async #write(request: unknown): Promise<void> {
    const { clock, runner, settings } = this.#context;
    const deadline = clock.now() + settings.timeoutMs;
    const wait = { deadline, forward: true, signal: undefined, ticket: EXEMPT };
    this.#isWriting = true;
    this.#context.wake();
    try {
      await this.#proposals.add(runner.codec.encode(request), wait);
      this.#repeatProvisional();
    } catch {
      // The reads have deadlines of their own.
    }
    this.#isWriting = false;
  }

  #repeatProvisional(): void {
    if (this.#provisional.length === 0) return;
    for (const read of this.#provisional.splice(0)) this.#addConfirmed(read, 0);
    this.#context.wake();
  }

  /** Returns true if the read now needs a read index instead. */
  #requeueIfLeaseExpired(read: Read<Q, A>): boolean {
    if (!read.isLeased || this.#holdsLease()) return false;
    read.isLeased = false;
    this.#queue.push(read);
    this.#context.wake();
    return true;
  }

  /** Returns true while this leader's lease is valid (thesis §6.4.1). */
  #holdsLease(): boolean {
    const { clock, core, engine } = this.#context;
    return engine.clocksAgree() && clock.now() < core.leaseUntil;
  }

  #timeoutError(read: Read<Q, A>): RaftError {
    const { core, engine, group, machineWatch, runner } = this.#context;
    const leader = core.liveLeader;
    if (this.#parked?.has(read) === true) {
      return actionError(
        "timeout",
        "Cannot read",
        `minIndex is ${read.query?.minIndex}, but this member had only applied up to index ${runner.appliedIndex} by the deadline`,
        { leader },
      );
    }
    // A busy machine answers no read, with or without a leader.
    const wait = machineWatch.describe();
    if (leader !== null || wait !== null) {
      return actionError(
        "timeout",
        "Cannot read",
        `the deadline passed before this member could answer${
          wait === null ? "" : ` (${wait})`
        }`,
        { leader },
      );
    }
    const lost = engine.connections.describeLost(group);
    return actionError(
      "noLeader",
      "Cannot read",
      `no leader was elected before the deadline${lost}`,
      { leader },
    );
  }
}
