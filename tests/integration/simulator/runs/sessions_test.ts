import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { Entry, LogIndex } from "../../../../src/core/types.ts";
import { CommandCodec } from "../../../../src/rsm/command_codec.ts";
import { encodeControlEntry } from "../../../../src/rsm/control_entries.ts";
import { parseLimits } from "../../../../src/rsm/limits.ts";
import { MAX_RESULT_BYTES } from "../../../../src/rsm/outcomes.ts";
import { Sessions } from "../../../../src/rsm/sessions.ts";
import {
  type SimOverrides,
  SimRandom,
  simulate,
} from "../../../../src/simulator/mod.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { simulateWith } from "../../../../src/simulator/simulate.ts";
import type { World } from "../../../../src/simulator/world/world.ts";
import { watchCoverage } from "../../../verify/simulator/coverage.ts";
import {
  type Coverage,
  type Mark,
  MARKS,
} from "../../../verify/simulator/marks.ts";
import type { EntryEffect } from "../../../../src/simulator/checks/machine_checks.ts";
import type { MemberView } from "../../../../src/simulator/checks/member_view.ts";
import {
  SessionChecks,
  SessionModel,
} from "../../../../src/simulator/checks/session_checks.ts";
import { drawOptions } from "../../../../src/simulator/options/draw_options.ts";
import type { SessionOptions } from "../../../../src/simulator/options/options.ts";
import { refOf } from "../../../support/rsm/runner_support.ts";
import {
  Adder,
  type AdderHistory,
  adding,
} from "../../../verify/simulator/adder.ts";
import {
  assertViolation,
  reachMarks,
} from "../../../verify/simulator/bench.ts";
import { runBuiltin } from "../../../verify/simulator/run_builtin.ts";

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

describe("SessionModel", () => {
  it("makes the same decisions as the real session table for all limits (H103, H106)", () => {
    const random = new SimRandom(1);
    const seen = new Set<string>();
    for (let round = 0; round < 200; round++) {
      const maxResultsPerClient = random.between(1, 4);
      const limits = {
        maxClients: random.between(1, 4),
        maxRetiredClients: random.below(4),
        maxResultsPerClient,
        maxResults: maxResultsPerClient + random.below(6),
      };
      const model = new SessionModel(limits);
      const table = new Sessions(parseLimits(limits));
      for (let index = 1; index <= 60; index++) {
        const client = `${random.below(6) + Math.floor(index / 10)}`;
        const afterIndex = random.pick([
          null,
          Math.max(0, index - random.below(20)),
        ]);
        const nonce = afterIndex === null ? 0 : random.below(2);
        const ref = { client, nonce, sequence: random.below(8), afterIndex };
        const digest = random.chance(0.1) ? 2 : 1;
        const admission = table.admit(ref, index, digest);
        const verdict = model.next(ref, index, digest);
        assertEquals(verdict.type, admission.type);
        seen.add(verdict.type);
        if (admission.type === "retry" && verdict.type === "retry") {
          assertEquals(verdict.first, admission.firstIndex);
        }
      }
    }
    assertEquals([...seen].sort(), [
      "apply",
      "expired",
      "retry",
      "reused",
      "unanchored",
    ]);
  });
});

describe("SessionChecks", () => {
  const codec = new CommandCodec<unknown>({
    command: { parse: (input) => input },
  });
  // The checks read only the id of a member.
  const member = { id: 1 } as unknown as MemberView;
  const view = { member, restoredThrough: 0 };
  const expired = new RaftError(
    "sessionExpired",
    "Cannot apply the command: the session has expired",
    {
      outcome: "unknown",
    },
  );

  function checks(isDurable = false): SessionChecks {
    const sessions = new SessionChecks(parseLimits({}), new MarkCounter());
    sessions.isDurable = isDurable;
    return sessions;
  }

  function command(index: LogIndex, name?: string): Entry {
    const data = codec.encode(
      name ?? index,
      name === undefined ? undefined : refOf(name),
    );
    return { type: "command", term: 1, index, data };
  }

  function applied(result: unknown): EntryEffect {
    return { type: "applied", result };
  }

  function assertFails(work: () => void, message: string): void {
    const { check } = assertViolation(work, message);
    assert(check === "exactlyOnce" || check === "sessionAgreement", check);
  }

  it("rejects a command that takes effect at two indexes (H102)", () => {
    const session = checks();
    session.applied(view, command(1, "a/1"), applied("x"));
    session.applied(view, command(1, "a/1"), applied("x"));
    assertFails(
      () => session.applied(view, command(2, "a/1"), applied("x")),
      "applies command a/1 at index 2, but it already took effect at 1",
    );
  });

  it("rejects a retried command whose result differs from the first result", () => {
    const session = checks();
    session.applied(view, command(1, "a/1"), applied({ sum: 1 }));
    const repeat = (result: unknown) =>
      session.applied(view, command(2, "a/1"), { type: "retried", result });
    repeat({ sum: 1 });
    assertFails(() => repeat({ sum: 2 }), "differs from the result at index 1");
    assertFails(
      () =>
        session.applied(view, command(2, "a/1"), {
          type: "refused",
          error: expired,
        }),
      "expected retry",
    );
  });

  it("accepts that a durable machine no longer has the result of a retried command (H57)", () => {
    const session = checks(true);
    session.applied(view, command(1, "a/1"), applied(1));
    session.applied(view, command(1, "a/1"), { type: "held" });
    session.applied(view, command(2, "a/1"), {
      type: "refused",
      error: expired,
    });
  });

  it("accepts that the result of a retried command was too large to store", () => {
    const large = "a".repeat(MAX_RESULT_BYTES);
    const cases: [results: string[], maxResultBytes: number, isOk: boolean][] =
      [
        [["a"], 100, false],
        [[large], 2 * MAX_RESULT_BYTES, true],
        // The session table removes the oldest results.
        [["a".repeat(60), "b".repeat(60)], 100, true],
        [["a".repeat(60), "b".repeat(30)], 100, false],
      ];
    for (const [results, maxResultBytes, isOk] of cases) {
      const limits = parseLimits({ maxResultBytes });
      const session = new SessionChecks(limits, new MarkCounter());
      for (const [at, result] of results.entries()) {
        session.applied(view, command(at + 1, `a/${at}`), applied(result));
      }
      const repeat = () =>
        session.applied(view, command(results.length + 1, "a/0"), {
          type: "refused",
          error: expired,
        });
      if (isOk) repeat();
      else assertFails(repeat, "expected retry");
    }
  });

  it("requires the right error for expired commands (H103)", () => {
    const session = checks();
    for (const index of [1, 2, 3]) {
      session.applied(view, command(index, `a/${index}`), applied(index));
    }
    const limits = parseLimits({ maxResultsPerClient: 2 });
    const data = encodeControlEntry({ type: "limits", limits });
    const control: Entry = { type: "command", term: 1, index: 4, data };
    session.applied(view, control, { type: "none" });
    const late = command(5, "a/1");
    session.applied(view, late, { type: "refused", error: expired });
    assertFails(
      () => session.applied(view, late, applied(1)),
      "it already took effect at 1",
    );
    const wrong = new RaftError("timeout", "Cannot wait", {
      outcome: "unknown",
    });
    assertFails(
      () => session.applied(view, late, { type: "refused", error: wrong }),
      "with timeout and outcome unknown",
    );
    assertFails(
      () =>
        session.applied(view, command(3, "a/3"), {
          type: "refused",
          error: expired,
        }),
      "expected apply",
    );
  });

  it("requires that commands without a sequence number are always applied", () => {
    const session = checks();
    session.applied(view, command(1), applied(1));
    session.applied(view, command(2), applied(1));
    assertFails(
      () => session.applied(view, command(2), { type: "retried", result: 1 }),
      "treated a command without a sequence number",
    );
  });

  it("rejects different session tables at the same index (H70)", () => {
    const session = checks();
    session.tableAt(member, 5, 77);
    session.tableAt(member, 6, 78);
    session.tableAt(member, 5, 77);
    assertFails(() => session.tableAt(member, 5, 78), "another member had 77");
  });

  it("rejects an acknowledgement if the command had no effect or returned a different result (H104)", () => {
    const session = checks();
    assertFails(() => session.acknowledged(1, 1, 7), "never took effect");
    session.applied(view, command(1, "a/1"), applied(7));
    session.applied(view, command(2, "a/1"), { type: "retried", result: 7 });
    assertEquals(session.acknowledged(1, 1, 7), 1);
    assertEquals(session.acknowledged(1, 2, 7), 1);
    assertFails(() => session.acknowledged(1, 2, 8), "another result");
  });
});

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
  more: SimOverrides = {},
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
      const addActors = (world: World) => watchCoverage(world, coverage);
      const { failure, marks } = await simulateWith({ addActors }, {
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
      });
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
      simulate({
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
