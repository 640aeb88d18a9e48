/**
 * Decides which members are ticked, and when. One timer serves all groups, and
 * runs only while a member is awake.
 *
 * @module
 */
import type { Transport } from "../../contracts/transport.ts";
import type { Clock } from "../../util/clock.ts";
import { Ticker } from "../../util/timers.ts";
import type { HostLimits } from "../limits/host_limits.ts";
import type { TurnBudget } from "../limits/turn_budget.ts";
import { LastTicks } from "./last_ticks.ts";
import { LatePeers } from "./late_peers.ts";
import type { Participant } from "./participant.ts";

/**
 * With more members than this, a tick is spread over several turns. A write
 * takes several steps of network and disk I/O, and the event loop completes one
 * step between two turns. Each step would otherwise wait for all groups'
 * heartbeats.
 */
const MIN_TICK_SLICE = 128;
const MAX_TICK_SLICES = 16;
/**
 * After this many tick intervals, the rest of a tick runs at once. Otherwise, slow
 * work between the slices would delay heartbeats beyond the election timeout.
 */
const MAX_TICK_SPAN = 3;
/** A host with more active members than this is crowded. */
const MAX_UNCROWDED = 8;

/** What the ticks borrow from their host. */
interface TickHost {
  readonly clock: Clock;
  readonly tickMs: number;
  readonly transport: Pick<Transport, "idleMs">;
  readonly budget: Pick<TurnBudget, "ticked">;
  readonly limits: Pick<HostLimits, "sample">;
  clocksAgree(): boolean;
}

export class Ticks {
  /** Wakes one batch of groups per tick. */
  readonly latePeers: LatePeers = new LatePeers();
  readonly #host: TickHost;
  readonly #ticker: Ticker;
  /**
   * Members that need ticks. Members of quiesced groups need none, so a tick is
   * cheap even with thousands of groups.
   */
  readonly #awake = new Set<Participant>();
  readonly #last: LastTicks;
  #isDue = false;
  /** Members that the current tick has not reached yet. */
  #unticked: Participant[] = [];
  #tickBeganAt = 0;
  /** When the next tick is due if none is late. */
  #nextTickAt = -Infinity;

  /** @param onDue Requests a turn, which calls {@linkcode run}. */
  constructor(host: TickHost, onDue: (lateMs: number) => void) {
    const { clock, tickMs } = host;
    this.#host = host;
    this.#last = new LastTicks(clock, (member) => this.add(member));
    this.#ticker = new Ticker({
      clock,
      tickMs,
      phase: clock.random(),
      onTick: (lateMs) => {
        this.latePeers.tick(lateMs < tickMs);
        this.#isDue = true;
        onDue(lateMs);
      },
    });
  }

  /** False if all members are quiesced. */
  get isTicking(): boolean {
    return this.#awake.size > 0;
  }

  /**
   * True if groups should quiesce early to save heartbeats. With `idleMs` they
   * do not, because a quiesced follower then needs a round trip before a write.
   * Members whose last tick is postponed count, since they would be awake on an
   * uncrowded host.
   */
  get isCrowded(): boolean {
    return this.#awake.size + this.#last.count > MAX_UNCROWDED &&
      this.#host.transport.idleMs === undefined;
  }

  /** Returns the time that a tick would pass to the members now. */
  now(): number {
    return this.#host.clock.now();
  }

  add(member: Participant): void {
    if (this.#awake.size === 0) this.#ticker.start();
    this.#awake.add(member);
  }

  /** Arranges the ticks that a member needs after it has worked. */
  plan(member: Participant, now: number): void {
    const { ticksNeeded } = member;
    if (ticksNeeded === "none") return this.delete(member);
    const mayWait = ticksNeeded === "last" && this.isCrowded;
    if (mayWait && this.#last.postpone(member, now)) this.#pause(member);
    else this.add(member);
  }

  delete(member: Participant): void {
    this.#last.delete(member);
    this.#pause(member);
  }

  #pause(member: Participant): void {
    this.#awake.delete(member);
    // Without an awake member, no tick would wake the next batch.
    if (this.#awake.size === 0) this.latePeers.tick(true);
    if (this.#awake.size === 0) this.#ticker.stop();
  }

  /**
   * Passes the next slice of members to `tick`, if a tick is due or under way.
   *
   * @returns True if another turn is needed.
   */
  run(now: number, tick: (member: Participant, now: number) => void): boolean {
    if (this.#isDue && this.#unticked.length === 0) this.#begin(now);
    if (this.#unticked.length === 0) return false;
    const { budget, limits, tickMs } = this.#host;
    // Schedule from now, because the last slice was ticked late (H95).
    this.#nextTickAt = Math.max(this.#nextTickAt, now + tickMs);
    this.#host.clocksAgree();
    limits.sample(now);
    const isOverdue = now - this.#tickBeganAt >= MAX_TICK_SPAN * tickMs;
    const count = isOverdue
      ? Infinity
      : Math.ceil(this.#awake.size / MAX_TICK_SLICES);
    const slice = this.#unticked.splice(0, Math.max(MIN_TICK_SLICE, count));
    for (const member of slice) {
      if (!this.#awake.has(member)) continue;
      this.#last.delete(member);
      tick(member, now);
    }
    if (this.#unticked.length > 0) return true;
    budget.ticked(this.#tickBeganAt, this.isCrowded);
    return this.#isDue;
  }

  close(): void {
    this.#ticker.stop();
  }

  #begin(now: number): void {
    this.#isDue = false;
    // Allow at most two back-to-back ticks after a process pause. More could
    // let a follower vote before the leader's lease has expired (H95).
    if (now < this.#nextTickAt - this.#host.tickMs) return;
    this.#nextTickAt = Math.max(this.#nextTickAt, now) + this.#host.tickMs;
    this.#tickBeganAt = now;
    this.#unticked = [...this.#awake];
  }
}
