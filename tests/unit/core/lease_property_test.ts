import { describe, it } from "node:test";
import { assert } from "@std/assert";
import { scaled } from "../../support/effort.ts";
import { DriftingRun } from "./drifting_run.ts";

const RUNS = scaled(150);
const STEPS = 2_500;

/**
 * Checks that no member leads a later term while a lease is valid.
 *
 * @returns The number of valid leases.
 */
function checkLeases(run: DriftingRun): number {
  const { cluster, ids } = run;
  let leases = 0;
  for (const id of ids) {
    const { leaseUntil, term } = cluster.node(id);
    if (run.read(id) >= leaseUntil) continue;
    leases++;
    for (const other of ids) {
      const rival = cluster.node(other);
      assert(
        rival.role !== "leader" || rival.term <= term,
        `member ${other} leads term ${rival.term} while member ${id} has a lease`,
      );
    }
  }
  return leases;
}

/** Returns the highest term that has a leader now; 0 if there is no leader. */
function ledTerm({ cluster, ids }: DriftingRun): number {
  const leaders = ids.map((id) => cluster.node(id))
    .filter(({ role }) => role === "leader");
  return Math.max(0, ...leaders.map(({ term }) => term));
}

describe("a lease (§6.4.1)", () => {
  it("guarantees that there is no newer leader, despite clock drift, pauses, lost messages, restarts, transfers and false reports (H95)", () => {
    let leases = 0;
    let successions = 0;
    for (let seed = 1; seed <= RUNS; seed++) {
      const run = new DriftingRun(seed);
      let lastTerm = 0;
      for (let i = 0; i < STEPS; i++) {
        run.step();
        leases += checkLeases(run);
        const term = ledTerm(run);
        if (term > lastTerm) successions++;
        lastTerm = Math.max(lastTerm, term);
      }
    }
    assert(leases > 50 * RUNS, `there were only ${leases} valid leases`);
    assert(successions > 3 * RUNS, `there were only ${successions} leaders`);
  });
});
