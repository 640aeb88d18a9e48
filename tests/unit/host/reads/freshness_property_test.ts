import { describe, it } from "node:test";
import { assert } from "@std/assert";
import type { MemberId, Message } from "../../../../src/core/mod.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import { Freshness } from "../../../../src/host/reads/freshness.ts";
import { DriftingRun } from "../../core/drifting_run.ts";
import { TICK_MS } from "../../core/timeline.ts";
import { scaled } from "../../../support/effort.ts";

const RUNS = scaled(60);
const STEPS = 2_500;

/** A random run in which every member measures the age of its state. */
class Observed {
  readonly run: DriftingRun;
  /** Number of times that a member reported the age of its state. */
  known = 0;
  /** Number of reports with an age of at most four ticks. */
  low = 0;
  /**
   * The `Freshness` of each core. A restarted member has a new core, so it gets
   * a new `Freshness`.
   */
  readonly #freshness = new WeakMap<RawNode, Freshness>();
  /** Number of times that a member has started. */
  #starts = 0;
  /** When each entry was first known to be committed, in real time. */
  readonly #committedAt: number[] = [-Infinity];

  constructor(seed: number) {
    this.run = new DriftingRun(seed, (message) => this.#deliver(message));
  }

  step(): void {
    const { run } = this;
    run.step();
    for (const id of run.ids) {
      const { commitIndex } = run.cluster.node(id);
      while (this.#committedAt.length <= commitIndex) {
        this.#committedAt.push(run.time);
      }
    }
    for (const id of run.ids) this.#check(id);
  }

  #freshnessOf(id: MemberId): Freshness {
    const node = this.run.cluster.node(id);
    let known = this.#freshness.get(node);
    if (known === undefined) {
      // The timestamps of different runs must be far apart (H96), also if no entry
      // was committed between two restarts.
      const firstTimestamp = 1 + this.#starts++ * 2 ** 31;
      known = new Freshness({ now: this.run.read(id), firstTimestamp });
      this.#freshness.set(node, known);
    }
    return known;
  }

  #deliver(message: Message): void {
    const id = message.to;
    const node = this.run.cluster.node(id);
    const freshness = this.#freshnessOf(id);
    const now = this.run.read(id);
    node.step(message, freshness.timestamp(now));
    if (message.from === node.leader && message.term === node.term) {
      freshness.heard(message, node.appliedIndex, now);
    }
  }

  /**
   * If the member reports an age of n ms, checks that it has applied all
   * entries that were committed more than n ms ago.
   */
  #check(id: MemberId): void {
    const { cluster, time } = this.run;
    const node = cluster.node(id);
    const freshness = this.#freshnessOf(id);
    const now = this.run.read(id);
    freshness.applied(node.appliedIndex);
    freshness.recordLeadership(node, node.appliedIndex, now);
    const staleMs = freshness.staleMs(now);
    if (staleMs === null) return;
    this.known++;
    if (staleMs <= 4 * TICK_MS) this.low++;
    const since = this.run.realTime(id, now - staleMs);
    const missing = this.#committedAt[node.appliedIndex + 1] ?? Infinity;
    assert(
      missing >= since,
      `At ${time}, member ${id} (${node.role}) reports an age of ${staleMs} ms, but it is missing entry ${
        node.appliedIndex + 1
      }, committed at ${missing}`,
    );
  }
}

describe("the reported age of stale reads", () => {
  it("is never too low, whichever members are suspended, cut off, restarted or replaced", () => {
    let known = 0;
    let low = 0;
    for (let seed = 1; seed <= RUNS; seed++) {
      const observed = new Observed(seed);
      for (let i = 0; i < STEPS; i++) observed.step();
      known += observed.known;
      low += observed.low;
    }
    assert(low > known / 4, `${low} of ${known} ages were low`);
  });
});
