/**
 * The limits that all groups of a host share. A member reaches them as
 * `context.engine.limits`.
 *
 * To limit the bytes or items that the groups hold, add a resource to `LIMITS`
 * in `shared_limits.ts`, and count it with `MemberContext.share`. Any other kind
 * of limit is a field here, such as a `GroupSlots` for concurrent work. Time on
 * the thread is limited by the turns' `TurnBudget`.
 *
 * @module
 */
import { CallStats } from "../../contracts/call_stats.ts";
import { MAX_INDEX_MS } from "../../codec/batch.ts";
import type { Transport } from "../../contracts/transport.ts";
import type { Clock } from "../../util/clock.ts";
import { SnapshotQueue } from "./snapshot_queue.ts";
import { GroupSlots } from "./group_slots.ts";
import { HostBacklog } from "./host_backlog.ts";
import { createSharedLimits, type SharedLimits } from "./shared_limits.ts";
import type { StateMemory } from "./state_memory.ts";

/**
 * Groups that may have a step of a migration in flight. Calls queue behind these
 * steps on every member, so one step for each of 300 groups would take seconds.
 */
const MAX_REWRITING = 8;
/**
 * How many routine checks all leaders of a host may begin per `stateCheckMs`.
 * Each check costs several entries, which would multiply the cost of writes
 * that are scattered over many groups.
 */
const CHECKS_PER_PERIOD = 20;

export interface HostLimitsOptions {
  readonly clock: Clock;
  readonly transport: Transport;
  readonly memory: StateMemory;
  /** Only the simulator lowers {@linkcode HostLimits.minSessionMs}. */
  readonly minSessionMs?: number | undefined;
}

export class HostLimits {
  /** The sizes of the groups' caches and queues. */
  readonly shared: SharedLimits;
  /** The sizes of the groups' states. */
  readonly memory: StateMemory;
  /** How much time and how much of their limits the calls use. */
  readonly callStats: CallStats = new CallStats();
  readonly writeBacklog: HostBacklog = new HostBacklog();
  readonly readBacklog: HostBacklog = new HostBacklog();
  /** The snapshots that are being taken or sent. */
  readonly bulk: SnapshotQueue;
  /** The steps of migrations that are in flight. */
  readonly rewriteSlots: GroupSlots;
  /**
   * The minimum time for which an idle session is kept. Clients may use an old
   * index as `afterIndex` for this long.
   */
  readonly minSessionMs: number;
  /** The latest time slot reserved for a routine state check. */
  #lastStateCheckAt = -Infinity;
  #isExceeded = false;

  /** @param requestTurn Requests a call to {@linkcode reclaim}. */
  constructor(options: HostLimitsOptions, requestTurn: () => void) {
    const { clock } = options;
    this.shared = createSharedLimits(() => {
      this.#isExceeded = true;
      requestTurn();
    });
    this.memory = options.memory;
    this.bulk = new SnapshotQueue(options.transport, clock);
    this.rewriteSlots = new GroupSlots(clock, MAX_REWRITING);
    this.minSessionMs = options.minSessionMs ?? MAX_INDEX_MS;
  }

  /** Called before each slice of a tick. */
  sample(now: number): void {
    this.writeBacklog.sample(now);
    this.readBacklog.sample(now);
  }

  /**
   * Shrinks the caches that exceed their limits. Called at the start of a turn,
   * when feed readers have already seen the previous turn's events.
   */
  reclaim(): void {
    if (!this.#isExceeded) return;
    this.#isExceeded = false;
    for (const limit of Object.values(this.shared)) limit.reclaim();
  }

  /** Reserves the next time slot for a state check, and returns the wait for it. */
  reserveStateCheck(now: number, periodMs: number): number {
    this.#lastStateCheckAt = periodMs / CHECKS_PER_PERIOD +
      Math.max(this.#lastStateCheckAt, now - periodMs);
    return Math.ceil(this.#lastStateCheckAt - now);
  }
}
