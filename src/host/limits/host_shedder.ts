/**
 * Admission control for calls that are scattered over many groups. Such calls
 * can overload a host although no single group has a queue.
 *
 * A new call will wait for the host's backlog times the recent cost of a call,
 * which is the time that calls have waited per call ahead of them. Calls that are
 * stuck in other groups lower that cost as much as they add to the backlog.
 *
 * @module
 */
import type { ProposalOutcome, RaftError } from "../../contracts/errors.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { Clock } from "../../util/clock.ts";
import {
  INTERVALS_PER_TIMEOUT,
  LoadShedder,
  MIN_TIMEOUT_MS,
  refuseLongWait,
} from "./load_shedder.ts";
import { Patience } from "./patience.ts";

/** A few slow groups do not mean that the host is overloaded. */
const MIN_WAITING_GROUPS = 16;
/** Shedding begins when the expected wait exceeds this fraction of a timeout. */
const ONSET_SHARE = 0.8;
/** Calls that have not slowed down by this factor may wait for something else. */
const ONSET_SLOWDOWN = 1.5;
/** The weight of the latest call in the moving averages. */
const WEIGHT = 1 / 8;
/** Probes take at most this fraction of the estimated capacity. */
const PROBE_SHARE = 0.2;

type TimedCall = Record<
  "admittedAt" | "aheadCount" | "quickMs" | "ticket",
  number
>;

/** A host has one backlog of writes and one of reads. */
export class HostBacklog {
  /** The members that have calls. */
  readonly members: Set<MemberShedder> = new Set();
  readonly patience: Patience = new Patience();
  count = 0;
  /** The shortest wait behind this backlog, or 0 once a caller has given up. */
  leastMs = Infinity;
  #waitedMs = 0;
  #aheadCount = 0;
  #measuredAt = 0;
  #probeAt = 0;
  #isShedding = false;

  /** Corrects `count`, from which only served calls are subtracted at once. */
  sample(now: number): void {
    this.count = 0;
    for (const member of this.members) {
      const count = member.countForHost();
      if (count === 0) this.members.delete(member);
      this.count += count;
    }
    // Refused calls cannot correct the cost, so it must expire.
    const isOld = now - this.#measuredAt > this.#waitedMs;
    if (isOld || !this.#isCrowded && !this.#isShedding) this.#reset();
  }

  measure({ admittedAt, aheadCount, quickMs }: TimedCall, now: number): void {
    if (aheadCount < (this.#isShedding ? 1 : MIN_WAITING_GROUPS)) return;
    const ms = now - admittedAt;
    // Batching lowers the cost, so a short wait says nothing about a long backlog.
    if (ms < quickMs) return this.#reset();
    const weight = this.#aheadCount === 0 ? 1 : WEIGHT;
    this.#waitedMs += weight * (ms - this.#waitedMs);
    this.#aheadCount += weight * (aheadCount - this.#aheadCount);
    this.#measuredAt = now;
    this.leastMs = Math.min(this.leastMs, ms);
  }

  /** Returns the expected wait of a new call, or 0 unless the host is overloaded. */
  waitMs(leftMs: number): number {
    const hasSlowed = this.#waitedMs > ONSET_SLOWDOWN * this.leastMs;
    if (!hasSlowed || !this.#isCrowded) return 0;
    const waitMs = this.count * this.#waitedMs / this.#aheadCount;
    this.#isShedding ||=
      waitMs > ONSET_SHARE * Math.max(leftMs, MIN_TIMEOUT_MS);
    return this.#isShedding ? waitMs : 0;
  }

  /**
   * Returns true if a call should pass although it would be refused. A stall makes
   * calls look costly, and only a quick call can show that it is over.
   */
  takeProbe(now: number): boolean {
    if (now < this.#probeAt) return false;
    this.#probeAt = now + this.#waitedMs / this.#aheadCount / PROBE_SHARE;
    return true;
  }

  get #isCrowded(): boolean {
    return this.members.size >= MIN_WAITING_GROUPS;
  }

  #reset(): void {
    this.#waitedMs = this.#aheadCount = this.#probeAt = 0;
    this.leastMs = Infinity;
    this.#isShedding = false;
  }
}

/** The load shedder of one member, whose calls also count toward its host's backlog. */
export class MemberShedder extends LoadShedder {
  readonly #host: HostBacklog;
  readonly #core: Pick<RawNode, "leader">;
  /** The oldest and the newest call. Timing all would favor busy groups. */
  readonly #timed: TimedCall[] = [];

  constructor(
    host: HostBacklog,
    { clock, core, settings }: {
      readonly clock: Pick<Clock, "now">;
      readonly core: Pick<RawNode, "leader">;
      readonly settings: { readonly timeoutMs: number };
    },
    countWaiting: () => number,
  ) {
    super(clock, settings.timeoutMs, countWaiting);
    this.#host = host;
    this.#core = core;
  }

  /** Calls that wait for an election say nothing about the host's capacity. */
  countForHost(): number {
    return this.#core.leader === null ? 0 : this.countWaiting();
  }

  /** Like `check`, but also considers the host's backlog and the call's signal. */
  checkCall(
    { deadline, signal }: { deadline: number; signal: unknown },
    action: string,
    outcome?: ProposalOutcome,
  ): RaftError | null {
    const host = this.#host;
    const now = this.clock.now();
    const leftMs = Math.min(
      deadline - now,
      signal ? host.patience.ms(now) : Infinity,
    );
    const queue = { count: host.count, leftMs, waitMs: host.waitMs(leftMs) };
    let refusal = this.check(now + leftMs, action, outcome);
    if (refusal === null) {
      refusal = refuseLongWait(queue, `${action} on this busy host`, outcome);
      if (refusal !== null && host.takeProbe(now)) return null;
    }
    if (refusal !== null) host.patience.renew(now);
    return refusal;
  }

  override admit(deadline: number): number {
    const { members, patience } = this.#host;
    const now = this.clock.now();
    const leftMs = Math.min(deadline - now, patience.ms(now), this.timeoutMs);
    const ticket = super.admit(now + leftMs);
    const quickMs = Math.max(leftMs, MIN_TIMEOUT_MS) / INTERVALS_PER_TIMEOUT;
    const aheadCount = this.#host.count++;
    if (!members.has(this)) this.#timed.length = 0;
    members.add(this);
    const call = { ticket, admittedAt: now, aheadCount, quickMs };
    this.#timed[Math.min(this.#timed.length, 1)] = call;
    return ticket;
  }

  override served(ticket: number): void {
    super.served(ticket);
    const host = this.#host;
    host.patience.served();
    if (host.count > 0) host.count--;
    // An overtaken call is lost or has failed, so its age is not a wait.
    while ((this.#timed[0]?.ticket ?? Infinity) <= ticket) {
      const timed = this.#timed.shift();
      if (timed?.ticket === ticket) host.measure(timed, this.clock.now());
    }
  }

  override expired(): void {
    super.expired();
    this.#host.leastMs = 0;
  }

  aborted(waitedMs: number): void {
    this.#host.leastMs = 0;
    this.#host.patience.aborted(waitedMs, this.clock.now());
  }

  awaited(waitedMs: number): void {
    this.#host.patience.awaited(waitedMs, this.clock.now());
  }

  leaveHost(): void {
    this.#host.members.delete(this);
  }
}
