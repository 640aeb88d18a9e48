/**
 * The proposals of one member. Each promise is settled exactly once: the
 * command was applied, it was *not appended*, or its *outcome is unknown*
 * (H104, H124).
 *
 * `add` queues a proposal, `flush` submits the queue to the core in chunks, and
 * `applied` settles the proposals whose entries the machine has applied. In
 * between, a proposal returns to the queue whenever a retry is safe.
 *
 * @module
 */
import {
  readRequestHeader,
  withRequestHeader,
} from "../../codec/request_header.ts";
import type { DropReason } from "../../core/message.ts";
import type { ForwardResponse } from "../../core/ready.ts";
import type {
  Entry,
  EntryId,
  LogIndex,
  MemberId,
  Term,
} from "../../core/types.ts";
import type { RaftError } from "../../contracts/errors.ts";
import type { ApplyOutcome } from "../../rsm/machine_runner.ts";
import type { Committed } from "../options.ts";
import { PendingCalls, type Wait } from "../calls/pending_call.ts";
import { AppendedProposals } from "./appended_proposals.ts";
import { ForwardedRequests } from "./forwarding.ts";
import { EXEMPT } from "../limits/load_shedder.ts";
import {
  dropError,
  expired,
  isTransient,
  leadersLost,
  noResponse,
  notLeader,
  refusedByLeader,
  resultGone,
  withOutcome,
} from "./proposal_errors.ts";
import {
  BYTES_PER_COMMAND,
  fitsChunk,
  MAX_WRITE_BYTES,
  writeCost,
} from "./chunk_limits.ts";
import {
  type AppendListener,
  AppendNotices,
  MAX_LEADERS,
  NO_BYTES,
  Proposal,
  type ProposalWait,
} from "./proposal.ts";
import type { MemberContext } from "../context/context.ts";
import { ProposalRoom } from "./proposal_room.ts";
import { requestNumberBase } from "../../util/random.ts";

/** All unsettled proposals of one member. */
export class Proposals<R> {
  readonly room: ProposalRoom;
  readonly #context: MemberContext;
  readonly #calls: PendingCalls<Proposal<R>>;
  #batchCount = 0;
  #totalCount = 0;
  /** Proposals of stage `queued`, oldest first. Some may be settled already. */
  #queue: Proposal<R>[] = [];
  /** True if the queue has to wait for the next tick or the next leader. */
  #blocked = false;
  /** The latest storage write that contains proposals of this member. */
  #writeNumber = 0;
  /** Cost of this member's commands in `#writeNumber`. */
  #writeBytes = 0;
  /** Proposals of stage `forwarded`. */
  readonly #forwarded: ForwardedRequests<R> = new ForwardedRequests();
  /** Proposals of stage `appended`. */
  readonly #appended: AppendedProposals<R> = new AppendedProposals();
  /** Settled calls in `#appended`. They remain load until they are applied. */
  #abandonedAppends = 0;
  /** Settled calls in `#forwarded`, as of the last tick. */
  #abandonedForwards = 0;
  #lastRequestId: number;
  #appliedIndex: LogIndex;
  /** Term of the last applied entry, or 0 if there is none. */
  #appliedTerm: Term = 0;

  constructor(context: MemberContext) {
    this.#context = context;
    const { clock, core, engine } = context;
    this.room = new ProposalRoom(
      context,
      () =>
        this.#abandonedAppends +
        (this.#forwarded.size > 0 ? this.#abandonedForwards : 0),
    );
    this.#calls = new PendingCalls({
      shedder: this.room.shedder,
      onSettled: (proposal) => this.#release(proposal),
      measured: { kind: "write", engine },
    });
    this.#lastRequestId = requestNumberBase(clock);
    this.#appliedIndex = core.appliedIndex;
  }

  get pendingCount(): number {
    return this.#calls.count - this.#batchCount;
  }

  /** False while any work remains, even if its callers have given up. */
  get isEmpty(): boolean {
    return this.#calls.count === 0 && this.#forwarded.size === 0 &&
      this.#queue.length === 0 && this.#abandonedAppends === 0;
  }

  /** Number of forwarded requests whose outcome is not known yet. */
  get forwardedCount(): number {
    return this.#forwarded.size;
  }

  /** True if {@linkcode flush} has something to pass to the core. */
  get canFlush(): boolean {
    return this.#queue.length > 0 && !this.#blocked && !this.#isWriteFull &&
      this.#capacity > 0;
  }

  /**
   * Reserves room for a command within the limits while `prepare` runs. Rejects
   * if there is none.
   *
   * @param bytes Size of the encoded command.
   */
  async hold<T>(
    bytes: number,
    wait: Wait,
    prepare: (ticket: number) => Promise<T>,
  ): Promise<T> {
    const refusal = this.room.reserve(bytes, wait);
    if (refusal !== null) return await this.#calls.refuse(refusal);
    try {
      return await prepare(this.room.shedder.admitCall(wait));
    } finally {
      this.room.unreserve(bytes);
    }
  }

  /** Queues a batch of calls, each of which has reserved its room. */
  addBatch(batch: Proposal<R>, calls: readonly { ticket: number }[]): void {
    batch.isBatch = true;
    batch.callCount = calls.length;
    batch.ticket = calls.at(-1)?.ticket ?? EXEMPT;
    this.#enqueue(batch);
    const refusal = this.room.checkSize(batch.bytes);
    if (refusal !== null) this.#calls.reject(batch, refusal);
  }

  /** Stops sending and awaiting a batch. Not allowed during {@linkcode flush}. */
  withdraw(batch: Proposal<R>): void {
    this.#calls.withdraw(batch);
  }

  /** Queues an encoded command, unless a limit is exceeded. */
  add(
    data: Uint8Array,
    wait: ProposalWait,
    listener?: AppendListener,
  ): Promise<Committed<R>> {
    const { isUnlimited, onAppended, signal } = wait;
    const ticket = isUnlimited ? EXEMPT : wait.ticket;
    if (signal?.aborted) return this.#calls.refuse(signal.reason);
    const { room } = this;
    const refusal = isUnlimited
      ? room.checkSize(data.length)
      : room.checkLimits(data.length) ??
        (ticket === undefined ? room.checkLoad(wait) : null);
    if (refusal !== null) return this.#calls.refuse(refusal);
    const notices = onAppended && new AppendNotices(onAppended);
    const committed = new Promise<Committed<R>>((resolve, reject) => {
      const proposal = new Proposal<R>(data, wait, resolve, reject);
      proposal.ticket = ticket ?? this.room.shedder.admitCall(wait);
      proposal.notices = notices;
      proposal.listener = listener;
      this.#enqueue(proposal);
    });
    return notices?.settle(committed) ?? committed;
  }

  /** Submits queued proposals in order, until backpressure stops it. */
  flush(): void {
    while (this.canFlush && this.#context.executor.admit(this)) {
      const chunk = this.#takeChunk();
      if (chunk.length > 0) this.#submit(chunk);
    }
  }

  /** Returns a request id that no other proposal of this member has. */
  newRequestId(): number {
    return ++this.#lastRequestId;
  }

  /** Handles the leader's response to a forwarded proposal. */
  responded({ outcome, requestId }: ForwardResponse): void {
    if (outcome.type === "appended") {
      return this.#locateRequest(requestId, outcome);
    }
    const proposals = this.#forwarded.takeRefused(requestId);
    if (proposals.length > 0) {
      this.#handleDrop(proposals, "forwarded", outcome.reason);
    }
  }

  /** Allows another `flush`. Called after a tick or a change of leader. */
  unblock(): void {
    this.#blocked = false;
  }

  /** Settles the proposals whose entries were just applied. */
  applied(
    entries: readonly Entry[],
    outcomes: readonly ApplyOutcome<R>[],
  ): void {
    const last = entries.at(-1);
    if (last === undefined) return;
    this.room.shedder.progressed();
    if (!this.isEmpty) this.#settleApplied(entries, outcomes);
    this.#appliedIndex = last.index;
    this.#appliedTerm = last.term;
  }

  /**
   * Called when a snapshot has replaced all entries up to `last`. The results
   * of these entries are lost (H71).
   */
  installed(last: EntryId): void {
    if (last.index <= this.#appliedIndex) return;
    this.#appliedIndex = last.index;
    this.#forwarded.skipped(last);
    for (const proposal of this.#appended.list()) {
      if (proposal.index > last.index) continue;
      this.#retryOrReject(proposal, resultGone(proposal));
      this.#untrack(proposal);
    }
    if (last.term > this.#appliedTerm) this.#enterTerm(last.term);
  }

  /** Retries or rejects overdue forwarded proposals, and enforces deadlines. */
  expire(now: number): void {
    // The leader looks idle while a large request is on its way, but links that
    // close when idle must stay open for the response.
    const { core, engine: { transport } } = this.#context;
    if (this.#forwarded.size > 0 && transport.idleMs !== undefined) core.wake();
    const overdue = this.#forwarded.takeOverdue(now);
    for (const proposal of overdue) {
      if (proposal.stage !== "forwarded") continue;
      proposal.resendMs *= 2;
      this.#retryOrReject(proposal, noResponse());
    }
    const hasExpired = this.#calls.expire(
      now,
      (proposal) => expired(proposal, this.#context),
    );
    this.#abandonedForwards = this.#forwarded.forgetSettled(now);
    if (hasExpired) {
      this.#queue = this.#queue.filter(({ isSettled }) => !isSettled);
    }
  }

  peerLost(peer: MemberId, now: number, hasEnded: boolean): void {
    this.#forwarded.peerLost(peer, now, hasEnded);
    this.expire(now);
  }

  /** Rejects all proposals because the member is stopping. */
  stop(): void {
    this.room.shedder.leaveHost();
    this.#calls.stop(({ isNotAppended }) =>
      this.#context.stopError(isNotAppended ? "notAppended" : "unknown")
    );
    this.#queue = [];
    this.#forwarded.clear();
  }

  #enqueue(proposal: Proposal<R>): void {
    if (proposal.isBatch) this.#batchCount++;
    else this.room.take(proposal.bytes);
    proposal.number = ++this.#totalCount;
    this.#queue.push(proposal);
    this.#calls.add(proposal);
    this.#context.mayHaveCalls = true;
  }

  /** True if further commands have to wait for the next storage write. */
  get #isWriteFull(): boolean {
    const { core, engine: { pipeline } } = this.#context;
    return core.role === "leader" && this.#writeBytes >= MAX_WRITE_BYTES &&
      this.#writeNumber === pipeline.writeCount;
  }

  /**
   * Number of commands that may be appended now. Followers have no limit,
   * because they append none.
   */
  get #capacity(): number {
    const { core, engine: { pipeline }, executor } = this.#context;
    if (core.role !== "leader") return Infinity;
    if (executor.isWaiting || executor.isPaused) return 0;
    const load = this.#appended.callCount +
      this.#appended.bytes / BYTES_PER_COMMAND;
    return pipeline.maxCommands - load;
  }

  /** Dequeues as many proposals as one call to the core can take. */
  #takeChunk(): Proposal<R>[] {
    let capacity = this.#capacity;
    const chunk: Proposal<R>[] = [];
    let bytes = 0;
    let takenCount = 0;
    for (const proposal of this.#queue) {
      if (!proposal.isSettled && this.#mayCrashLeaders(proposal)) {
        this.#refuse(proposal, leadersLost(proposal.lostCount));
      }
      if (!proposal.isSettled && !this.#canSubmit(proposal)) {
        this.#redirect(proposal);
        if (this.#blocked) break;
      }
      if (!proposal.isSettled) {
        bytes += proposal.bytes;
        if (capacity <= 0) break;
        if (!fitsChunk(chunk.length + 1, bytes, this.#context.settings)) break;
        chunk.push(proposal);
        capacity -= proposal.callCount;
      }
      takenCount++;
    }
    this.#queue.splice(0, takenCount);
    return chunk;
  }

  #mayCrashLeaders({ lostCount, lostIn }: Proposal<R>): boolean {
    const { core, runner } = this.#context;
    return lostCount >= MAX_LEADERS && core.term > lostIn &&
      runner.internals.defined !== undefined;
  }

  #canSubmit({ forward }: Proposal<R>): boolean {
    const { core, idleLinks } = this.#context;
    return core.role === "leader" || (forward && !idleLinks.isLeaderInDoubt);
  }

  /** Refers the caller to the leader, or blocks the queue until one is known. */
  #redirect(proposal: Proposal<R>): void {
    const { core, idleLinks: { isLeaderInDoubt } } = this.#context;
    // Wake up, or a quiesced follower would keep redirecting to a dead leader.
    core.wake();
    if (core.leader === null || isLeaderInDoubt) this.#blocked = true;
    else this.#refuse(proposal, notLeader(core.leader));
  }

  #submit(chunk: readonly Proposal<R>[]): void {
    const { core, engine: { pipeline }, executor } = this.#context;
    if (executor.isWaiting || executor.isPaused) {
      return this.#requeue(markQueued(chunk, "queued"));
    }
    for (const proposal of chunk) proposal.sentIn = core.term;
    const requestId = this.newRequestId();
    const commands = chunk.map((proposal) => proposal.data);
    const [first] = commands;
    // A chunk is appended contiguously, so only its first entry needs a request
    // header.
    if (core.role !== "leader" && first !== undefined) {
      commands[0] = withRequestHeader(first, { member: core.id, requestId });
    }
    const { outcome, entries } = executor.submitSome(
      commands,
      (entries) => ({ outcome: core.propose(entries, requestId), entries }),
    );
    switch (outcome.type) {
      case "appended": {
        const write = pipeline.writeCount;
        if (write !== this.#writeNumber) this.#writeBytes = 0;
        this.#writeNumber = write;
        this.#writeBytes += writeCost(entries);
        const appended = chunk.slice(0, entries.length);
        appended.forEach((one, at) =>
          one.entryBytes = entries[at]?.length ?? 0
        );
        this.#markAppended(appended, "queued", outcome);
        if (entries.length < chunk.length) {
          this.#requeue(chunk.slice(entries.length));
        }
        return;
      }
      case "forwarded":
        for (const proposal of chunk) proposal.stage = "forwarded";
        this.#forwarded.add(requestId, chunk, {
          to: outcome.to,
          term: core.term,
          commitIndex: core.commitIndex,
        });
        return;
      case "dropped":
        this.#handleDrop(chunk, "queued", outcome.reason);
        return;
      default: {
        const unreachable: never = outcome;
        return unreachable;
      }
    }
  }

  /** Called when a response or an entry shows where a request was appended. */
  #locateRequest(requestId: number, first: EntryId): void {
    const applied = this.#appliedIndex;
    const proposals = this.#forwarded.takeAppended(requestId, first, applied);
    this.#markAppended(proposals, "forwarded", first);
  }

  /**
   * Records that a leader appended a chunk, beginning with the entry `first`.
   * Skips proposals that are no longer in `stage`.
   */
  #markAppended(
    chunk: readonly Proposal<R>[],
    stage: "queued" | "forwarded",
    first: EntryId,
  ): void {
    let { index } = first;
    const { term } = first;
    for (const proposal of chunk) {
      if (proposal.stage === stage) {
        proposal.index = index;
        proposal.term = term;
        if (!proposal.isSettled) {
          proposal.notices?.send(proposal);
          proposal.listener?.(proposal);
        }
        // The member has skipped this entry, usually by installing a snapshot.
        if (index <= this.#appliedIndex) {
          this.#retryOrReject(proposal, resultGone(proposal));
        } else if (term < this.#appliedTerm) this.#retry(proposal);
        else {
          proposal.stage = "appended";
          this.#appended.add(proposal);
          if (proposal.isSettled) this.#abandonedAppends += proposal.callCount;
        }
      }
      index++;
    }
  }

  /**
   * Handles a chunk that no leader appended. Queues its proposals again if a
   * later attempt can succeed. Otherwise rejects them. Skips proposals that are
   * no longer in `stage`.
   */
  #handleDrop(
    chunk: readonly Proposal<R>[],
    stage: "queued" | "forwarded",
    reason: DropReason,
  ): void {
    const waiting = markQueued(chunk, stage);
    if (isTransient(reason)) {
      this.#blocked = true;
      return this.#requeue(waiting);
    }
    if (reason === "tooLarge" && stage === "forwarded" && chunk.length > 1) {
      // The leader has a lower limit than this member. Send each command alone,
      // because only some of them may exceed the limit.
      for (const proposal of waiting) this.#submit([proposal]);
      return;
    }
    const { leader } = this.#context.core;
    for (const proposal of waiting) {
      this.#refuse(proposal, dropError(reason, leader));
    }
  }

  /**
   * Restores the order of the calls, since chunks can come back in any order.
   */
  #requeue(proposals: readonly Proposal<R>[]): void {
    this.#queue = [...proposals, ...this.#queue].sort((a, b) =>
      a.number - b.number
    );
  }

  /** The outcome remains unknown if an earlier copy may be in a log. */
  #refuse(proposal: Proposal<R>, error: RaftError): void {
    const { hasCopies } = proposal;
    if (hasCopies) this.#calls.reject(proposal, withOutcome(error, "unknown"));
    else this.#calls.reject(proposal, error);
  }

  /**
   * Handles a proposal that may be in a log, but whose result will not arrive.
   * Sends the command again if it is retryable, and otherwise rejects it.
   */
  #retryOrReject(proposal: Proposal<R>, error: RaftError): void {
    const { resendMs } = proposal;
    if (resendMs === Infinity) return this.#calls.reject(proposal, error);
    proposal.hasCopies = true;
    this.#retry(proposal);
  }

  #settleApplied(
    entries: readonly Entry[],
    outcomes: readonly ApplyOutcome<R>[],
  ): void {
    let position = 0;
    for (const entry of entries) {
      const { index, term } = entry;
      if (term > this.#appliedTerm) this.#enterTerm(term);
      if (this.#forwarded.size > 0) this.#matchRequest(entry);
      const outcome = outcomes[position++];
      if (outcome === undefined) continue;
      let waiter = this.#appended.at(index);
      while (waiter !== undefined) {
        this.#settleWith(waiter, term, outcome);
        waiter = this.#appended.at(index);
      }
    }
  }

  /** Recognizes the first entry of a request that this member forwarded. */
  #matchRequest(entry: Entry): void {
    if (entry.type === "omitted") this.#forwarded.skipped(entry);
    if (entry.type !== "command") return;
    const header = readRequestHeader(entry.data);
    if (header?.member !== this.#context.core.id) return;
    this.#locateRequest(header.requestId, entry);
  }

  /**
   * Retries the proposals of earlier terms, which can no longer commit once an
   * entry of `term` is applied.
   */
  #enterTerm(term: Term): void {
    this.#appliedTerm = term;
    for (const proposal of this.#appended.list()) {
      if (proposal.term < term) this.#retry(proposal);
    }
    const superseded = this.#forwarded.takeSuperseded(term);
    if (superseded.length === 0) return;
    const lost = markQueued(superseded, "forwarded");
    for (const proposal of lost) proposal.countLoss();
    this.#requeue(lost);
  }

  /** @param term The term of the entry applied at the proposal's index. */
  #settleWith(
    proposal: Proposal<R>,
    term: Term,
    outcome: ApplyOutcome<R>,
  ): void {
    // Another leader has overwritten the entry, so a retry is safe.
    if (proposal.term !== term) return this.#retry(proposal);
    this.#untrack(proposal);
    proposal.stage = "applied";
    if (proposal.isSettled) {
      for (let call = 0; call < proposal.callCount; call++) {
        this.room.shedder.served(proposal.ticket);
      }
    } else if (outcome.type === "refused") {
      this.#calls.fail(proposal, outcome.error);
    } else if (outcome.type === "leaderRefused") {
      // The log has no code for a refused release.
      const { core, upgrades } = this.#context;
      const isRefused = outcome.code === "machineFailed" &&
        upgrades.releaseOf(core.leader ?? core.id) === "refused";
      const code = isRefused ? "releaseRefused" : outcome.code;
      this.#refuse(proposal, refusedByLeader(code, outcome));
    } else if (outcome.type === "deferred") this.#retry(proposal);
    else if (outcome.type === "none") {
      // The machine has its own disk and had already applied this command
      // before a restart. The result is lost.
      this.#retryOrReject(proposal, resultGone(proposal));
    } else {
      const { result } = outcome;
      const { loggedQuota } = this.#context.runner.internals;
      const refusal = loggedQuota?.refusalOf(result);
      if (refusal !== undefined) return this.#calls.fail(proposal, refusal);
      this.#calls.resolve(proposal, { result, index: proposal.index, term });
    }
  }

  #retry(proposal: Proposal<R>): void {
    if (proposal.stage !== "applied") proposal.countLoss();
    this.#untrack(proposal);
    proposal.stage = "queued";
    this.#queue.push(proposal);
  }

  /** A forwarded request may outlive its proposals, and must not retain their data. */
  #release(proposal: Proposal<R>): void {
    if (proposal.isBatch) this.#batchCount--;
    else this.room.free(proposal.bytes);
    proposal.data = NO_BYTES;
    if (proposal.stage === "appended") {
      this.#abandonedAppends += proposal.callCount;
    }
  }

  #untrack(proposal: Proposal<R>): void {
    if (proposal.stage !== "appended") return;
    this.#appended.remove(proposal);
    if (proposal.isSettled) this.#abandonedAppends -= proposal.callCount;
  }
}

/**
 * Returns the unsettled proposals that are still in `stage`, and sets their stage
 * to `queued`.
 */
function markQueued<R>(
  proposals: readonly Proposal<R>[],
  stage: "queued" | "forwarded",
): Proposal<R>[] {
  const taken: Proposal<R>[] = [];
  for (const proposal of proposals) {
    if (proposal.isSettled || proposal.stage !== stage) continue;
    proposal.stage = "queued";
    taken.push(proposal);
  }
  return taken;
}
