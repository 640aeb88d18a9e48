/**
 * The time of a cluster. All members tick together, by the same clock. Messages
 * arrive between two ticks.
 *
 * @module
 */
import type { MemberId } from "../../../src/core/mod.ts";
import type { FakeHostCluster } from "../../support/core/cluster.ts";

/** Milliseconds between two ticks. */
export const TICK_MS = 50;

/** Advances the time of a cluster. */
export class Timeline {
  /** Time on the clock of every member. */
  now = 1_000;
  readonly #cluster: FakeHostCluster;

  constructor(cluster: FakeHostCluster) {
    this.#cluster = cluster;
  }

  /**
   * Advances the time for `ids`, by default for all members. The other members
   * are frozen.
   */
  pass(
    ticks: number,
    ids: Iterable<MemberId> = this.#cluster.members.keys(),
  ): void {
    const members = [...ids];
    for (let i = 0; i < ticks; i++) {
      this.now += TICK_MS;
      for (const id of members) this.#cluster.node(id).tick(this.now);
      this.#cluster.settle();
    }
  }

  /**
   * Advances the time until `holds` returns true. `ids` has the same meaning as
   * for `pass`.
   *
   * @returns The number of ticks.
   */
  until(
    holds: () => boolean,
    atMostTicks: number,
    ids?: Iterable<MemberId>,
  ): number {
    for (let i = 0; i <= atMostTicks; i++) {
      if (holds()) return i;
      this.pass(1, ids);
    }
    throw new Error(
      `Cannot wait longer: the condition does not hold after ${atMostTicks} ticks`,
    );
  }
}

/** Returns the members that consider themselves to be the leader. */
export function leaders(cluster: FakeHostCluster): MemberId[] {
  return [...cluster.members.keys()].filter((id) =>
    cluster.node(id).role === "leader"
  );
}
