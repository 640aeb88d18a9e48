/**
 * A timer that blocks or crashes every leader that runs it.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { SimRandom } from "../base/prng.ts";
import { linksOf } from "../platform/network.ts";
import type { Cluster } from "../world/host.ts";

/** Long enough for an election. */
const OUTAGE_TIMEOUTS = 3;

/** Picks one of the next timers of a group. */
export class HarmfulTimer {
  readonly #world: Cluster;
  readonly #crashes: boolean;
  readonly #struck = new Set<MemberId>();
  #sparedCount: number;
  #id: unknown;

  constructor(world: Cluster, random: SimRandom) {
    this.#world = world;
    this.#crashes = random.chance(0.5);
    this.#sparedCount = random.pick([0, 0, 1, 2]);
  }

  get hasHostDown(): boolean {
    return this.#struck.size > 0;
  }

  /** Called after a leader has run the command of any timer. */
  ran(id: unknown, leader: MemberId): void {
    if (this.#sparedCount-- === 0) this.#id = id;
    if (id !== this.#id || this.#struck.has(leader)) return;
    const world = this.#world;
    const { electionMs, hosts, marks, network, time } = world;
    const host = world.ensureHost(leader);
    const event = { type: "timer", host: leader } as const;
    // A turn cannot be interrupted, so keep its messages from arriving.
    const links = linksOf(leader, hosts.map(({ id }) => id));
    network.cut(links);
    this.#struck.add(leader);
    marks.hit(this.#crashes ? "timerCrashedLeader" : "timerBlockedLeader");
    time.later(
      0,
      event,
      () => this.#crashes ? world.crash(host) : host.pause(),
    );
    time.later(OUTAGE_TIMEOUTS * electionMs, event, () => {
      network.heal(links);
      this.#struck.delete(leader);
      host.resume();
      host.start();
    });
  }
}
