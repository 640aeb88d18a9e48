/**
 * Checks that leases end neither early nor late.
 *
 * @module
 */
import type { MemberId, Term } from "../../../../src/core/types.ts";
import type {
  KvCommand,
  KvLeaseId,
  KvResult,
} from "../../../../src/machines/kv/mod.ts";
import type { TraceLine } from "../../../../src/simulator/world/world.ts";

/** How late a lease may expire, in milliseconds. */
const MAX_LATE_MS = 2_000;

/**
 * The TTL that a lease may have in place of the requested one while its client
 * waits for a lock.
 */
const WAITING_TTL_MS = 2_000;

/**
 * A leader counts as disturbed if it does not apply an entry within this time,
 * in milliseconds.
 */
const DISTURBED_MS = 300;

interface Lease {
  readonly ttlMs: number;
  /** Time of the last renewal. */
  renewedAt: number;
  /** Whether the lease holds a lock. */
  isHolder: boolean;
  /**
   * True from the time at which the client begins to wait for a lock until it
   * renews the lease as the holder.
   */
  isWaiting: boolean;
}

interface Leader {
  readonly id: MemberId;
  readonly term: Term;
  readonly since: number;
  /** Time of the leader's last disturbance, or of its election. */
  stableSince: number;
  /**
   * Log entries that the leader has not applied yet. `at` is the time at which
   * the log reached `index`.
   */
  readonly pending: { readonly index: number; readonly at: number }[];
}

/** A command with its result, as the first member applied it. */
export interface AppliedCommand {
  readonly term: Term;
  readonly command: KvCommand;
  readonly result: KvResult;
}

/** A command that a machine has returned because a lease has expired. */
export interface Decision {
  readonly id: MemberId;
  readonly term: Term;
  readonly command: KvCommand;
}

/** Follows the leases and the leaders of a group. */
export class LeaseChecks {
  readonly #rates: readonly number[];
  readonly #leases = new Map<KvLeaseId, Lease>();
  readonly #leaders = new Map<Term, Leader>();
  #newest: Leader | undefined;
  /** Time at which the leader of a term first tried to end a lease. */
  readonly #decidedAt = new Map<string, number>();
  /** Number of leases that have expired. */
  expiredCount = 0;

  /** @param rates The speed of each member's clock. */
  constructor(rates: readonly number[]) {
    this.#rates = rates;
  }

  /** Records the leaders. Called after each event, before all checks. */
  observe({ at, event: { host, type }, isPaused, states }: TraceLine): void {
    for (const [, id, role, term, , applied, last] of states) {
      if (role !== "leader") continue;
      let leader = this.#leaders.get(term);
      if (leader === undefined) {
        leader = { id, term, since: at, stableSince: at, pending: [] };
        this.#leaders.set(term, leader);
        if (term > (this.#newest?.term ?? 0)) this.#newest = leader;
      }
      const { pending } = leader;
      if (last > (pending.at(-1)?.index ?? applied)) {
        pending.push({ index: last, at });
      }
      while ((pending[0]?.index ?? Infinity) <= applied) pending.shift();
      const oldest = pending[0]?.at ?? at;
      const isDisturbed = isPaused || type === "resumed" ||
        at - oldest > DISTURBED_MS;
      if (isDisturbed) leader.stableSince = at;
    }
    const { id } = this.#newest ?? {};
    const hasStopped = host === id &&
      !states.some(([, , role, term]) =>
        role === "leader" && term === this.#newest?.term
      );
    if (hasStopped) this.#newest = undefined;
  }

  /**
   * Called when a leader refuses a proposal, for example during a leadership
   * transfer, when it cannot expire leases either.
   */
  refused(term: Term, at: number): void {
    const leader = this.#leaders.get(term);
    if (leader !== undefined) leader.stableSince = at;
  }

  /** Records a command that a machine returned during the last event. */
  decided({ command, id, term }: Decision, at: number): void {
    const leader = this.#leaders.get(term);
    if (leader?.id !== id || command.type !== "revoke") return;
    const key = keyOf(term, command);
    if (!this.#decidedAt.has(key)) this.#decidedAt.set(key, at);
  }

  /** Records a command that was applied during the last event. */
  applied({ command, result, term }: AppliedCommand, at: number): void {
    if (result.type === "lease" && command.type === "renew") {
      const lease = this.#leases.get(result.lease);
      if (lease === undefined) return;
      lease.renewedAt = at;
      if (lease.isHolder) lease.isWaiting = false;
    } else if (result.type === "lease" || result.type === "lock") {
      const ttlMs = "ttlMs" in command ? command.ttlMs : 0;
      const isWaiting = result.type === "lock" && result.token === null;
      const lease = { ttlMs, renewedAt: at, isHolder: false, isWaiting };
      this.#leases.set(result.lease, lease);
    } else if (result.type === "revoke" && command.type === "revoke") {
      if (command.renewals !== undefined) this.#checkExpiry(command, term);
      this.#leases.delete(command.lease);
    }
  }

  /** Called when a lease acquires a lock, which restarts its TTL. */
  gotLock(id: number, at: number): void {
    const lease = this.#leases.get(id);
    if (lease === undefined) return;
    lease.renewedAt = at;
    lease.isHolder = true;
  }

  /**
   * Checks that all leases have ended in time. Called after each event, but
   * checks only after events on the leader's host. While this host is paused,
   * it cannot end leases.
   */
  check({ at, event: { host } }: TraceLine): void {
    if (this.#newest === undefined || this.#newest.id !== host) return;
    const { id: member, stableSince, term } = this.#newest;
    for (const [id, { isWaiting, renewedAt, ttlMs }] of this.#leases) {
      const longestMs = isWaiting ? Math.max(ttlMs, WAITING_TTL_MS) : ttlMs;
      // Ignore the time before `stableSince`. The host may have been paused
      // then, and its clock may have stood still.
      const start = Math.max(renewedAt, stableSince);
      const lateMs = at - start - this.#trueMs(member, longestMs);
      if (lateMs <= MAX_LATE_MS) continue;
      throw new Error(
        `Lease ${id} of ${ttlMs} ms still exists ${lateMs} ms after its end, although member ${member} has led in term ${term} without a disturbance since ${stableSince} ms; renewed at ${renewedAt} ms, now ${at} ms`,
      );
    }
  }

  #checkExpiry(command: KvCommand & { type: "revoke" }, term: Term): void {
    const lease = this.#leases.get(command.lease);
    const leader = this.#leaders.get(term);
    const decidedAt = this.#decidedAt.get(keyOf(term, command));
    if (lease === undefined || leader === undefined) {
      throw new Error(`Lease ${command.lease} ended, but it does not exist`);
    }
    if (decidedAt === undefined) {
      throw new Error(
        `Lease ${command.lease} ended, but the leader of term ${term} has not decided it`,
      );
    }
    this.expiredCount++;
    const { isWaiting, renewedAt, ttlMs } = lease;
    const shortestMs = isWaiting ? Math.min(ttlMs, WAITING_TTL_MS) : ttlMs;
    const start = Math.max(renewedAt, leader.since);
    // The clocks of hosts show whole milliseconds, so a lease can end
    // almost 1 ms early.
    if (decidedAt - start >= this.#trueMs(leader.id, shortestMs - 1)) return;
    throw new Error(
      `Lease ${command.lease} of ${ttlMs} ms ended after ${
        decidedAt - start
      } ms: renewed at ${renewedAt} ms, ended at ${decidedAt} ms by member ${leader.id}, which has led in term ${term} since ${leader.since} ms`,
    );
  }

  /** Converts a time on the clock of a member to virtual time. */
  #trueMs(id: MemberId, ms: number): number {
    return ms / (this.#rates[id - 1] ?? 1);
  }
}

function keyOf(term: Term, command: KvCommand & { type: "revoke" }): string {
  return `${term} ${command.lease} ${command.renewals}`;
}
