import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import type { SimOverrides } from "../../../src/simulator/mod.ts";
import { findFailure } from "../../support/simulator/fixtures.ts";
import { BUGS, runSeed, startBug } from "../../support/simulator/bugs.ts";

/** Maximum number of seeds to try for each bug. */
const SEED_BUDGET = 60;

/** One group of three members and a short run. */
const SHORT = { ticks: 600, members: 3, groups: 1 };

/** Clients that retry commands, and members that restore snapshots. */
const SESSIONS: SimOverrides = {
  ticks: 400,
  sessions: {
    clientRate: 1,
    sendCount: 20,
    forgetRate: 0.3,
    maxClients: 20,
    maxResultsPerClient: 100,
    maxResults: 1_000,
  },
  protocol: {
    kinds: ["snapshot"],
    snapshots: { everyCount: 5, trailingCount: 0, sendMs: 50 },
  },
};

const RESTARTS: SimOverrides = {
  faults: { kinds: ["ambush", "crashLeader", "bounce"], gapMs: 500 },
};

/** Options with which the simulator detects some bugs after fewer seeds. */
const HELPED: Readonly<Record<string, SimOverrides>> = {
  voteForgottenOnRestart: RESTARTS,
  commitBeyondMatched: RESTARTS,
  sessionsNotInSnapshots: SESSIONS,
  retryAppliedAgain: SESSIONS,
  expiryByLocalCount: SESSIONS,
  readBeforeCommitInTerm: {
    clients: { count: 4, thinkMs: 100 },
    protocol: { kinds: ["transfer"], gapMs: 600, leaseRate: 0 },
  },
};

describe("Simulator with a deliberate bug (H140)", () => {
  for (const [name, { description, breaks }] of Object.entries(BUGS)) {
    it(`detects ${name}: ${description}`, async () => {
      const overrides = { ...SHORT, ...HELPED[name] };
      await findFailure(
        SEED_BUDGET,
        (seed) => runSeed(seed, { overrides, bug: name }),
        ({ kind }) => kind === breaks,
      );
    });
  }

  it("finds no failure after the bug is disabled", async () => {
    for (const name of Object.keys(BUGS)) startBug(name).stop();
    for (let seed = 1; seed <= 3; seed++) {
      const run = { overrides: SHORT, bug: undefined };
      assertEquals((await runSeed(seed, run)).failure, undefined);
    }
  });

  it("rejects an unknown bug name", () => {
    for (const name of ["", "nonsense", "toString"]) {
      assertThrows(() => startBug(name), RangeError, `the bug "${name}"`);
    }
  });
});
