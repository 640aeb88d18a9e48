/**
 * Spreads the leaders of many groups over the hosts. Without this module, a new
 * host would never lead a group, and neither would the last host in a rolling
 * restart.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { Transfers } from "./transfers.ts";
import type { Clock } from "../../util/clock.ts";
import type { HostObserver } from "../engine/host_engine.ts";

/** Interval between rebalancing steps. */
const STEP_MS = 5_000;
/** Maximum share of its groups that a host hands over in one step. */
const MAX_RATIO = 1 / 8;
/**
 * How long a new or reconnected host is offered leaderships. It may be unable to
 * lead at first, for example while it restores snapshots.
 */
export const RETURN_MS = 600_000;
/**
 * A host that returns again within `RETURN_MS` must stay connected this long,
 * so that a flapping link does not keep interrupting groups. Each further flap
 * adds the same time again, because a bad link looks healthy while only idle
 * groups use it.
 */
const HOLD_DOWN_MS = 60_000;
const MAX_HOLD_DOWN_MS = RETURN_MS / 2;
/** Initial backoff after a failed transfer; doubles with each failure. */
const FIRST_PAUSE_MS = 10_000;

/** The part of a member that this module needs. */
export type BalancedGroup = Pick<
  Transfers,
  "eligible" | "leaderAddress" | "missesLeader" | "request" | "successors"
>;

export interface LeaderBalanceOptions {
  readonly clock: Clock;
  /** Returns the groups that run on this host. */
  readonly groups: () => readonly BalancedGroup[];
}

/** A host that has become a voter, or is connected again after an outage. */
interface Recipient {
  /** When handovers to this host end. */
  until: number;
  /**
   * Groups that the host has led since its return. They are not handed over
   * again, because an operator may have moved them away on purpose.
   */
  readonly led: Set<BalancedGroup>;
  /**
   * Number of failed transfers of each group. The host tries groups with fewer
   * failures first.
   */
  readonly failures: Map<BalancedGroup, number>;
  /** No transfer begins before this time. */
  retryAt: number;
  /** Length of the last pause. 0 if the last transfer was successful. */
  pauseMs: number;
}

/**
 * Hands some groups over to hosts that have joined or returned, and otherwise
 * leaves leaders in place. Each host sees only its own groups, so continuous
 * balancing might never converge.
 */
export class LeaderBalance implements HostObserver {
  readonly #options: LeaderBalanceOptions;
  /** The hosts that are offered leaderships, by their addresses. */
  readonly #recipients = new Map<string, Recipient>();
  #timer: number | null = null;

  constructor(options: LeaderBalanceOptions) {
    this.#options = options;
  }

  peerReturned(address: string): void {
    const now = this.#options.clock.now();
    const earlier = this.#recipients.get(address);
    const holdMs = earlier === undefined
      ? 0
      : Math.max(0, earlier.retryAt - now) + HOLD_DOWN_MS;
    this.#recipients.set(address, {
      until: now + RETURN_MS,
      led: new Set(),
      failures: earlier?.failures ?? new Map(),
      retryAt: now + Math.min(holdMs, MAX_HOLD_DOWN_MS),
      pauseMs: earlier?.pauseMs ?? 0,
    });
    this.#timer ??= this.#startTimer();
  }

  /**
   * Every group reports the same new host, and each report postpones the
   * handovers, so that they begin after the last one.
   */
  voterAdded(address: string): void {
    const { clock, groups } = this.#options;
    const host = this.#recipients.get(address);
    if (host !== undefined) host.until = clock.now() + RETURN_MS;
    else if (groups().length > 1) this.peerReturned(address);
  }

  close(): void {
    if (this.#timer !== null) this.#options.clock.clearTimer(this.#timer);
  }

  /**
   * Uses a timer instead of ticks, because a host has no ticks while all its
   * groups quiesce.
   */
  #startTimer(): number {
    return this.#options.clock.setTimer(() => this.step(), STEP_MS);
  }

  /** Transfers the leadership of some groups to each recipient. */
  step(): void {
    // A single group never moves, and the timer would prevent hibernation.
    if (this.#options.groups().length <= 1) this.#recipients.clear();
    const now = this.#options.clock.now();
    const moving = new Set<BalancedGroup>();
    const fewestLedFirst = [...this.#recipients].sort(([, a], [, b]) =>
      a.led.size - b.led.size
    );
    for (const [address, host] of fewestLedFirst) {
      if (now >= host.until) this.#recipients.delete(address);
      // Just after a crash, the host is still believed to lead its groups.
      else if (now >= host.until - RETURN_MS + STEP_MS) {
        this.#handOver(address, host, moving);
      }
    }
    this.#timer = this.#recipients.size === 0 ? null : this.#startTimer();
  }

  /**
   * Hands groups over if this host leads at least two more than `to` has led
   * since its return.
   *
   * @param moving Collects the groups that this step hands over.
   */
  #handOver(to: string, host: Recipient, moving: Set<BalancedGroup>): void {
    const groups = this.#options.groups();
    const running = new Set(groups);
    for (const group of host.led) {
      if (!running.has(group)) host.led.delete(group);
    }
    const others = groups.filter(({ leaderAddress }) => leaderAddress === to);
    for (const group of others) host.led.add(group);
    if (this.#options.clock.now() < host.retryAt) return;
    // A host that has given up most of its leaderships is probably stopping or
    // being drained.
    if (others.length < host.led.size / 2) return;
    // Count only shared groups, so that both hosts agree on who leads more.
    const own = groups.flatMap((group) => {
      if (host.led.has(group) || moving.has(group)) return [];
      const successor = group.successors().find((peer) => peer.address === to);
      return successor === undefined ? [] : [{ group, successor }];
    });
    // Other hosts hand over at the same time, so this one keeps its fair share.
    const surplus = Math.min(
      Math.floor((own.length - host.led.size) / 2),
      own.length - fairShare(groups, to),
    );
    if (surplus <= 0) return;
    // The host's link to this one may be its only good one.
    if (groups.some((group) => group.missesLeader(to))) return;
    // A failed transfer blocks a group's writes, so after one, try just one
    // group at a time.
    const most = host.pauseMs > 0
      ? 1
      : Math.max(1, Math.floor(own.length * MAX_RATIO));
    const ready = own.filter(({ successor }) => successor.isReady);
    const failures = ({ group }: typeof own[number]) =>
      host.failures.get(group) ?? 0;
    ready.sort((a, b) => failures(a) - failures(b));
    for (
      const { group, successor } of ready.slice(0, Math.min(surplus, most))
    ) {
      moving.add(group);
      void this.#transfer(group, successor.id, host);
    }
  }

  async #transfer(
    group: BalancedGroup,
    to: MemberId,
    host: Recipient,
  ): Promise<void> {
    const { clock } = this.#options;
    const deadline = clock.now() + STEP_MS;
    try {
      await group.request(to, { deadline, signal: undefined });
      host.led.add(group);
      // Do not reset the pause if another transfer of the same step has failed.
      if (clock.now() >= host.retryAt) host.pauseMs = 0;
    } catch {
      host.failures.set(group, (host.failures.get(group) ?? 0) + 1);
      if (clock.now() < host.retryAt) return;
      host.pauseMs = Math.max(2 * host.pauseMs, FIRST_PAUSE_MS);
      host.retryAt = clock.now() + host.pauseMs;
    }
  }
}

/**
 * Returns how many groups each voter would lead if the groups that `address`
 * can lead were divided evenly.
 */
function fairShare(groups: readonly BalancedGroup[], address: string): number {
  const sizes = groups.flatMap(({ eligible }) =>
    eligible.includes(address) ? [eligible.length] : []
  );
  const meanSize = sizes.reduce((sum, size) => sum + size, 0) / sizes.length;
  return sizes.length === 0 ? 0 : Math.floor(sizes.length / meanSize);
}
