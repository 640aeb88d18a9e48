/** Searches seeds for each rare state of a session. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { MAX_RESULT_BYTES } from "../../../src/rsm/outcomes.ts";
import { MarkCounter } from "../../../src/simulator/base/marks.ts";
import { simulateWith } from "../../../src/simulator/simulate.ts";
import type { Simulation } from "../../../src/simulator/simulation.ts";
import { watchCoverage } from "../../support/simulator/coverage.ts";
import {
  type Coverage,
  type Mark,
  MARKS,
} from "../../support/simulator/marks.ts";
import { drawOptions } from "../../../src/simulator/options/draw_options.ts";
import type { SessionOptions } from "../../../src/simulator/options/options.ts";
import {
  Adder,
  type AdderHistory,
  adding,
} from "../../support/simulator/adder.ts";
import { reachMarks } from "../../support/simulator/fixtures.ts";
import {
  type BuiltinOverrides,
  runBuiltin,
} from "../../support/simulator/run_builtin.ts";
import {
  checkProtocol,
  simulateChecked,
} from "../../support/simulator/checks/protocol.ts";

const OPTIONS: SessionOptions = {
  clientRate: 1,
  sendCount: 20,
  renewRate: 0.02,
  reopenRate: 0.02,
  forgetRate: 0.3,
  maxClients: 2,
  maxRetiredClients: 1_000,
  maxResultsPerClient: 2,
  maxResults: 3,
};

/** Each session that a client opens again counts as another client. */
const AMPLE = {
  maxClients: 1_000,
  maxResultsPerClient: 100,
  maxResults: 1_000,
};

const SNAPSHOTS = {
  everyCount: 5,
  trailingCount: 0,
  sendMs: 100,
};

/**
 * Checks the highest sum that a command returned. It must be at least the total
 * of the acknowledged commands and at most the total of all commands. No sum
 * may be returned twice (H102, H104).
 */
function checkSums(history: AdderHistory): void {
  const results: number[] = [];
  let known = 0;
  let asked = 0;
  for (const { operation, outcome, result } of history) {
    if (operation.type !== "command") continue;
    asked += operation.command;
    if (outcome !== "ok") continue;
    known += operation.command;
    results.push(result ?? 0);
  }
  const highest = Math.max(0, ...results);
  assert(
    highest >= known,
    `${known} was acknowledged, but the sum is ${highest}`,
  );
  assert(highest <= asked, `${asked} was requested, but the sum is ${highest}`);
  assertEquals(new Set(results).size, results.length);
}

/** Simulates clients with sessions until all `wanted` situations occurred. */
function marksOf(
  sessions: Partial<SessionOptions>,
  wanted: readonly Mark[],
  more: BuiltinOverrides = {},
): Promise<Coverage> {
  const overrides = {
    ticks: 500,
    members: 3,
    groups: 1,
    clients: { count: 4, thinkMs: 200 },
    protocol: { snapshots: SNAPSHOTS },
    ...more,
    sessions: { ...OPTIONS, ...sessions },
  };
  return reachMarks(12, wanted, (seed) => runBuiltin({ seed, overrides }));
}

describe("Simulated clients with sessions", () => {
  it("retry commands with an unknown outcome, and each command takes effect only once (H102)", async () => {
    let repeated = 0;
    let resent = 0;
    for (let seed = 1; seed <= 12 && repeated * resent === 0; seed++) {
      const coverage = new MarkCounter();
      const addActors = (world: Simulation) =>
        watchCoverage(world, checkProtocol(world), coverage);
      const { failure, marks } = await simulateWith(
        { addActors },
        {
          ...adding(),
          checkHistory: checkSums,
          seed,
          overrides: {
            ticks: 500,
            members: 3,
            groups: 1,
            clients: { thinkMs: 200, leaderRate: 0 },
            network: { duplicateProposals: true, duplicateRate: 0.3 },
            sessions: OPTIONS,
          },
        },
      );
      assertEquals(failure, undefined, `seed ${seed}`);
      repeated += coverage.counts().proposalRepeated ?? 0;
      resent += marks.sessionResent ?? 0;
    }
    assert(repeated > 0 && resent > 0, `${repeated}, ${resent}`);
  });

  it("get the result of a retried command from a member that restored a snapshot (H70)", async () => {
    const marks = await marksOf(AMPLE, [
      "sessionAnsweredElsewhere",
      "sessionAnswerFromSnapshot",
      "sessionRestored",
    ]);
    assertEquals([marks.sessionRetired, marks.sessionExpired], [0, 0]);
  });

  it("tolerate results that are too large for the session table", async () => {
    const text = "a".repeat(MAX_RESULT_BYTES);
    class Wordy extends Adder {
      protected override add(): never {
        return `${this.sum++} ${text}` as never; // The declared result is a number.
      }
    }
    await reachMarks(12, ["sessionResultNotKept"], (seed) =>
      simulateChecked({
        machine: () => new Wordy(),
        next: (_, serial) => ({ type: "command", command: serial }),
        seed,
        overrides: {
          ticks: 200,
          members: 3,
          groups: 1,
          sessions: { ...OPTIONS, ...AMPLE, forgetRate: 1 },
        },
      }));
  });

  it("lose their sessions if the limits are small (H103, H106)", async () => {
    await marksOf({ maxClients: 1, maxResultsPerClient: 1 }, [
      "sessionRetired",
      "sessionExpired",
      "sessionReturned",
    ]);
  });

  it("can send new commands, but not retries, after eviction from the session table", async () => {
    const limits = { maxClients: 1, maxRetiredClients: 0, renewRate: 0.2 };
    await marksOf(limits, [
      "sessionForgotten",
      "sessionUnanchored",
      "sessionResumed",
    ]);
  });

  it("never receive another command's result if they reuse a sequence number", async () => {
    const sessions = { ...AMPLE, reopenRate: 0.2 };
    await marksOf(sessions, ["sessionSequenceReused"]);
  });

  it("keep their sessions when a restarted member replays the log (H57)", async () => {
    const wanted = ["sessionReplayed", "sessionResultNotKept"] as const;
    await marksOf({ ...AMPLE, forgetRate: 0.7 }, wanted, {
      // Snapshots would leave little to replay.
      protocol: { kinds: [], snapshots: { everyCount: 1_000 } },
      host: { durableMachine: true },
      faults: { kinds: ["bounce"], gapMs: 1_000 },
    });
  });

  it("do not exist in runs with `clientRate: 0`", async () => {
    const marks = await marksOf({ clientRate: 0 }, []);
    const own = MARKS.filter((mark) => mark.startsWith("session"));
    assertEquals(own.map((mark) => marks[mark]), own.map(() => 0));
  });

  it("are enabled for some seeds, with large and small limits", () => {
    const shares = new Set<number>();
    const limits = new Set<number>();
    for (let seed = 0; seed < 60; seed++) {
      const { sessions } = drawOptions(seed);
      shares.add(sessions.clientRate);
      limits.add(sessions.maxClients);
      assert(sessions.maxResults >= sessions.maxResultsPerClient);
    }
    assertEquals([...shares].sort(), [0, 0.3, 1]);
    assert(limits.has(1) && limits.has(10_000));
  });
});
