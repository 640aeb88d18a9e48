/**
 * Decides which release of the workload's machine a member starts with.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { SimRandom } from "../base/prng.ts";
import type { RunContext } from "./context.ts";
import type { Executions } from "./handlers.ts";

/** Fraction of restarts that install the next release. */
const UPGRADE_RATE = 0.6;
/** Fraction of the other restarts that return to the previous release. */
const ROLLBACK_RATE = 0.4;
/**
 * Fraction of runs that end with a rollback to the first release, where
 * possible.
 */
const RETURN_RATE = 0.4;

/**
 * The releases of the members of one group, numbered from 1. Members begin with
 * the first one, and move up or down when they restart. Once the faults have
 * ended, they all start with the same one.
 */
export class Releases {
  /** `versions.own` of the first release; 0 if it has no versions. */
  firstVersion = 0;
  /** The `commandVersion` of every release that has been started. */
  readonly commandVersions: Set<number> = new Set();
  readonly #world: Pick<RunContext, "isCalm" | "marks" | "workload">;
  readonly #executions: Executions;
  readonly #random: SimRandom;
  readonly #installed = new Map<MemberId, number>();
  #chosen: number | undefined;

  constructor(
    world: Pick<RunContext, "isCalm" | "marks" | "workload">,
    executions: Executions,
    random: SimRandom,
  ) {
    this.#world = world;
    this.#executions = executions;
    this.#random = random;
  }

  /** Chooses the release that a member starts with. */
  install(id: MemberId): number {
    const before = this.#installed.get(id);
    const release = this.#world.isCalm || this.#isOneWay
      ? this.#final
      : before === undefined
      ? 1
      : Math.min(Math.max(before + this.#step(), 1), this.#highest);
    this.#installed.set(id, release);
    return release;
  }

  /** Returns true if a member needs a restart to run the final release. */
  needsRestart(id: MemberId): boolean {
    return (this.#installed.get(id) ?? this.#final) !== this.#final;
  }

  /** The release that all members run after the faults. */
  get #final(): number {
    if (this.#isOneWay) return this.#last;
    if (this.#chosen !== undefined) return this.#chosen;
    // An effect that is not committed yet may still raise the version.
    const isRolledBack = this.#executions.version <= this.firstVersion &&
      !this.#executions.hasSkippedFirst &&
      [...this.#installed.values()].some((release) => release > 1) &&
      this.#random.chance(RETURN_RATE);
    if (isRolledBack) this.#world.marks.hit("rolledBack");
    return this.#chosen = isRolledBack ? 1 : this.#last;
  }

  /** A new `commandVersion` may become active, which stops an old release. */
  get #isOneWay(): boolean {
    return this.commandVersions.size > 1;
  }

  /** Includes the faulty release, which is rolled back when the faults end. */
  get #highest(): number {
    return this.#last + (this.#executions.isFaultExposed ? 1 : 0);
  }

  get #last(): number {
    return this.#world.workload.releaseCount ?? 1;
  }

  #step(): number {
    if (this.#random.chance(UPGRADE_RATE)) return 1;
    return this.#random.chance(ROLLBACK_RATE) ? -1 : 0;
  }
}
