/**
 * Admission control for calls that are scattered over many groups. Such calls
 * can overload a host although no single group has a queue.
 *
 * A new call will wait for the host's backlog times the recent cost of a call,
 * which is the time that calls have waited per call ahead of them.
 *
 * A few overloaded groups must not cause refusals in the others. So each queue is
 * capped at the length of the 16th longest, the cost is a median over several
 * groups, and timeouts count only if they occur in 16 groups.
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

/** A few slow groups do not mean that the host is overloaded. */
const MIN_WAITING_GROUPS = 16;
/** The number of groups whose latest waits give the median. */
const MEASURED_GROUPS = 9;
/** Shedding begins when the expected wait exceeds this fraction of a timeout. */
const ONSET_RATIO = 0.8;
/** Calls that have not slowed down by this factor may wait for something else. */
const ONSET_SLOWDOWN = 1.5;
/** Probes take at most this fraction of the estimated capacity. */
const PROBE_RATIO = 0.2;
/** A signal does not reveal its timeout, so a call that has only one is judged by this. */
const SIGNAL_TIMEOUT_MS = 2_000;

interface CallTimeout {
  readonly deadline: number;
  readonly hasOnlySignal?: boolean;
}

type TimedCall = Record<
  "admittedAt" | "aheadCount" | "quickMs" | "ticket",
  number
>;

/** A host has one backlog of writes and one of reads. */
export class HostBacklog {
  /** The members that have calls. */
  readonly members: Set<MemberShedder> = new Set();
  /** The members in which a call has timed out behind this backlog. */
  readonly expired: Set<MemberShedder> = new Set();
  /** The waiting calls, of which each member has at most `#maxPerMember`. */
  count = 0;
  #maxPerMember = 1;
  /** The calls beyond that limit since the last sample, which may raise it. */
  #extraCount = 0;
  /** The latest waits, one for each member, from the oldest to the newest. */
  readonly #waits = new Map<MemberShedder, { ms: number; costMs: number }>();
  #waitedMs = 0;
  #costMs = 0;
  /** The least `#waitedMs` behind this backlog. */
  #leastMs = Infinity;
  #measuredAt = 0;
  #probeAt = 0;
  #isShedding = false;

  /** Corrects `count`, from which only served calls are subtracted at once. */
  sample(now: number): void {
    const counts: number[] = [];
    for (const member of this.members) {
      const count = member.countForHost();
      if (count === 0) this.members.delete(member);
      else counts.push(count);
    }
    const max = counts.sort((a, b) => a - b).at(-MIN_WAITING_GROUPS) ?? 1;
    this.count = counts.reduce((sum, count) => sum + Math.min(count, max), 0);
    this.#maxPerMember = max;
    this.#extraCount = 0;
    // Refused calls cannot correct the cost, so it must expire.
    const isOld = now - this.#measuredAt > this.#waitedMs;
    if (isOld || !this.#isCrowded && !this.#isShedding) this.#reset();
  }

  /** Adds a call of a member, and returns the number of calls ahead of it. */
  add(memberCount: number): number {
    if (memberCount > this.#maxPerMember) this.#extraCount++;
    else this.count++;
    return this.count + this.#extraCount - 1;
  }

  remove(memberCount: number): void {
    if (memberCount < this.#maxPerMember && this.count > 0) this.count--;
  }

  measure(
    member: MemberShedder,
    { admittedAt, aheadCount, quickMs }: TimedCall,
    now: number,
  ): void {
    if (aheadCount < (this.#isShedding ? 1 : MIN_WAITING_GROUPS)) return;
    const ms = now - admittedAt;
    // Batching lowers the cost, so a short wait says nothing about a long backlog.
    if (ms < quickMs) return this.#reset();
    const waits = this.#waits;
    waits.delete(member);
    waits.set(member, { ms, costMs: ms / aheadCount });
    const [oldest = member] = waits.keys();
    if (waits.size > MEASURED_GROUPS) waits.delete(oldest);
    this.#waitedMs = median([...waits.values()].map(({ ms }) => ms));
    this.#costMs = median([...waits.values()].map(({ costMs }) => costMs));
    this.#measuredAt = now;
    if (waits.size < MEASURED_GROUPS) return;
    this.#leastMs = Math.min(this.#leastMs, this.#waitedMs);
  }

  /** Returns the expected wait of a new call, or 0 unless the host is overloaded. */
  waitMs(leftMs: number): number {
    if (this.#waits.size < MEASURED_GROUPS || !this.#isCrowded) return 0;
    const hasSlowed = this.#waitedMs > ONSET_SLOWDOWN * this.#leastMs ||
      this.expired.size >= MIN_WAITING_GROUPS;
    const waitMs = this.count * this.#costMs;
    this.#isShedding ||= hasSlowed &&
      waitMs > ONSET_RATIO * Math.max(leftMs, MIN_TIMEOUT_MS);
    return this.#isShedding ? waitMs : 0;
  }

  /**
   * Returns true if a call should pass although it would be refused. A stall makes
   * calls look costly, and only a quick call can show that it is over.
   */
  takeProbe(now: number): boolean {
    if (now < this.#probeAt) return false;
    this.#probeAt = now + this.#costMs / PROBE_RATIO;
    return true;
  }

  get #isCrowded(): boolean {
    return this.members.size >= MIN_WAITING_GROUPS;
  }

  #reset(): void {
    this.#waitedMs = this.#probeAt = 0;
    this.#leastMs = Infinity;
    this.#waits.clear();
    this.expired.clear();
    this.#isShedding = false;
  }
}

/** The load shedder of one member, whose calls also count toward its host's backlog. */
export class MemberShedder extends LoadShedder {
  readonly #host: HostBacklog;
  readonly #core: Pick<RawNode, "leader">;
  /** The last result of `countForHost`, with the calls that came and went since. */
  #count = 0;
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
    return this.#count = this.#core.leader === null ? 0 : this.countWaiting();
  }

  /** Like `check`, but also considers the host's backlog and the call's signal. */
  checkCall(
    wait: CallTimeout,
    action: string,
    outcome?: ProposalOutcome,
  ): RaftError | null {
    const host = this.#host;
    const now = this.clock.now();
    const leftMs = timeLeft(wait, now);
    const ownRefusal = this.check(now + leftMs, action, outcome);
    if (ownRefusal !== null) return ownRefusal;
    const queue = { count: host.count, leftMs, waitMs: host.waitMs(leftMs) };
    const refusal = refuseLongWait(
      queue,
      `${action} on this busy host`,
      outcome,
    );
    return refusal !== null && host.takeProbe(now) ? null : refusal;
  }

  /** Like `admit`, but also counts the call toward the host's backlog. */
  admitCall(wait: CallTimeout): number {
    const { members } = this.#host;
    const now = this.clock.now();
    const leftMs = Math.min(timeLeft(wait, now), this.timeoutMs);
    const ticket = this.admit(now + leftMs);
    const quickMs = Math.max(leftMs, MIN_TIMEOUT_MS) / INTERVALS_PER_TIMEOUT;
    const aheadCount = this.#host.add(++this.#count);
    if (!members.has(this)) this.#timed.length = 0;
    members.add(this);
    const call = { ticket, admittedAt: now, aheadCount, quickMs };
    this.#timed[Math.min(this.#timed.length, 1)] = call;
    return ticket;
  }

  override served(ticket: number): void {
    super.served(ticket);
    const host = this.#host;
    if (this.#count > 0) host.remove(--this.#count);
    // An overtaken call is lost or has failed, so its age is not a wait.
    while ((this.#timed[0]?.ticket ?? Infinity) <= ticket) {
      const timed = this.#timed.shift();
      if (timed?.ticket === ticket) host.measure(this, timed, this.clock.now());
    }
  }

  override expired(): void {
    super.expired();
    this.#host.expired.add(this);
  }

  leaveHost(): void {
    this.#host.members.delete(this);
  }
}

function timeLeft(
  { deadline, hasOnlySignal }: CallTimeout,
  now: number,
): number {
  return Math.min(deadline - now, hasOnlySignal ? SIGNAL_TIMEOUT_MS : Infinity);
}

/** Returns the lower median, or 0 for no values. Sorts them in place. */
function median(values: number[]): number {
  return values.sort((a, b) => a - b)[(values.length - 1) >> 1] ?? 0;
}
