/**
 * A cluster whose members have separate clocks. The members freeze, lose
 * messages, restart and change leaders. A seed determines all events.
 *
 * @module
 */
import type { MemberId, Message } from "../../../src/core/mod.ts";
import { bytes, FakeHostCluster } from "../../support/core/cluster.ts";
import { TICK_MS } from "./timeline.ts";
import { drawFrom } from "../../support/random.ts";

/**
 * Maximum deviation of a clock's rate. `LEASE_MS` allows the rates of two
 * clocks to differ by 10 %.
 */
const MAX_DRIFT = 0.04;
const LEASE_MS = 8 * TICK_MS * 0.9;

/** The clock of one member, and whether the member is frozen. */
interface Clock {
  rate: number;
  offset: number;
  /** Time of the next tick on this clock. */
  nextTick: number;
  /** Real time until which the member is frozen. */
  frozenUntil: number;
}

/** A run of a cluster with drifting clocks and random faults. */
export class DriftingRun {
  readonly cluster: FakeHostCluster;
  readonly ids: readonly MemberId[];
  /** Milliseconds since the run began, in real time. */
  time = 0;
  readonly #next: (below: number) => number;
  readonly #clocks: Map<MemberId, Clock> = new Map();
  /** The two members that cannot reach each other. */
  #cut: readonly [MemberId, MemberId] = [0, 0];
  readonly #deliver: (message: Message) => void;

  /**
   * @param deliver Called for each delivered message. By default, passes the
   * message to the core of its receiver.
   */
  constructor(seed: number, deliver?: (message: Message) => void) {
    this.#next = drawFrom(seed);
    const size = [3, 3, 5][this.#next(3)] ?? 3;
    this.cluster = new FakeHostCluster(size, {
      config: { leaseMs: Math.floor(LEASE_MS), electionTicks: 10 },
    });
    this.ids = [...this.cluster.members.keys()];
    for (const id of this.ids) this.#clocks.set(id, this.#newClock());
    this.#deliver = deliver ??
      ((message) => this.cluster.node(message.to).step(message));
    this.cluster.drop = ({ from, to }) =>
      this.#cut.includes(from) && this.#cut.includes(to);
  }

  /** Advances the time by a few milliseconds. */
  step(): void {
    this.time += 1 + this.#next(8);
    for (const id of this.ids) this.#tick(id);
    this.#deliverSome();
    const id = this.ids[this.#next(this.ids.length)] ?? 1;
    this.#disturb(id);
    for (const each of this.ids) this.cluster.process(each);
  }

  /** Returns the time on a member's clock. */
  read(id: MemberId): number {
    const { offset, rate } = this.#clock(id);
    return offset + rate * this.time;
  }

  /** Returns the real time at which a member's clock showed `reading`. */
  realTime(id: MemberId, reading: number): number {
    const { offset, rate } = this.#clock(id);
    return (reading - offset) / rate;
  }

  #newClock(): Clock {
    const offset = 1_000 + this.#next(1_000_000);
    return {
      rate: 1 - MAX_DRIFT + 2 * MAX_DRIFT * this.#next(101) / 100,
      offset,
      nextTick: 0,
      frozenUntil: 0,
    };
  }

  #clock(id: MemberId): Clock {
    const clock = this.#clocks.get(id);
    if (clock === undefined) throw new Error(`Cannot find clock ${id}`);
    return clock;
  }

  /**
   * Ticks if the member's clock has advanced by at least `TICK_MS` since the
   * last tick. A frozen member ticks later.
   */
  #tick(id: MemberId): void {
    const clock = this.#clock(id);
    const now = this.read(id);
    if (this.time < clock.frozenUntil || now < clock.nextTick) return;
    clock.nextTick = now + TICK_MS;
    this.cluster.node(id).tick(now);
  }

  #deliverSome(): void {
    const { network } = this.cluster;
    for (let count = this.#next(6); count > 0 && network.length > 0; count--) {
      const at = this.#next(Math.min(network.length, 8));
      const message = network[at];
      if (message === undefined) continue;
      const isFrozen = this.time < this.#clock(message.to).frozenUntil;
      if (isFrozen && this.#next(20) > 0) continue;
      if (this.#next(30) > 0) network.splice(at, 1);
      if (this.#next(12) === 0 || isFrozen) continue;
      this.#deliver(message);
      this.cluster.process(message.to);
    }
    if (network.length > 200) network.splice(0, 100);
  }

  #disturb(id: MemberId): void {
    const node = this.cluster.node(id);
    switch (this.#next(240)) {
      case 0:
        this.#clock(id).frozenUntil = this.time + this.#next(1_500);
        return;
      case 1:
        this.cluster.member(id).restart();
        this.#clocks.set(id, this.#newClock());
        return;
      case 2:
        node.transferLeadership(this.ids[this.#next(5)] ?? 1);
        return;
      case 3:
        if (node.leader !== null) node.suspectLeader(node.leader);
        return;
      case 4:
        node.campaign();
        return;
      case 5:
        node.forgetLeader();
        return;
      case 6:
        this.#cut = [id, node.leader ?? id];
        return;
      case 7:
        // Restart about half of the followers at the same time. If they forgot
        // their lease grants, another follower could become leader too early.
        for (const voter of this.ids) {
          if (voter !== node.leader && this.#next(2) === 0) {
            this.cluster.member(voter).restart();
            this.#clocks.set(voter, this.#newClock());
          }
        }
        return;
      default:
        if (this.#next(10) === 0) node.propose([bytes("x")]);
    }
  }
}
