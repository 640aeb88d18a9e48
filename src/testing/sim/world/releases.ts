/**
 * Decides which release of the workload's machine a member starts with.
 *
 * @module
 */
import type { MemberId } from "../../../core/types.ts";
import type { SimRandom } from "../base/prng.ts";
import type { RunContext } from "./context.ts";

/** Share of restarts that install the next release. */
const UPGRADE_PERMILLE = 600;
/** Share of the other restarts that return to the previous release. */
const ROLLBACK_PERMILLE = 400;

/**
 * The releases of the members of one group, numbered from 1. Members begin with
 * the first one, and move up or down when they restart. Once the faults have
 * ended, they start with the last one.
 */
export class Releases {
  readonly #world: Pick<RunContext, "isCalm" | "workload">;
  readonly #random: SimRandom;
  readonly #installed = new Map<MemberId, number>();

  constructor(
    world: Pick<RunContext, "isCalm" | "workload">,
    random: SimRandom,
  ) {
    this.#world = world;
    this.#random = random;
  }

  /** Returns the release for a start of a member. */
  install(id: MemberId): number {
    const before = this.#installed.get(id);
    const release = this.#world.isCalm
      ? this.#last
      : before === undefined
      ? 1
      : Math.min(Math.max(before + this.#step(), 1), this.#last);
    this.#installed.set(id, release);
    return release;
  }

  /** Returns true if a member needs a restart to run the last release. */
  isBehind(id: MemberId): boolean {
    return (this.#installed.get(id) ?? this.#last) < this.#last;
  }

  get #last(): number {
    return this.#world.workload.releaseCount ?? 1;
  }

  #step(): number {
    if (this.#random.chance(UPGRADE_PERMILLE)) return 1;
    return this.#random.chance(ROLLBACK_PERMILLE) ? -1 : 0;
  }
}
