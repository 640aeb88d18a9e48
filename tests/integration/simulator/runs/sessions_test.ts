import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { Entry, LogIndex } from "../../../../src/core/types.ts";
import { CommandCodec } from "../../../../src/rsm/command_codec.ts";
import { encodeControlEntry } from "../../../../src/rsm/control_entries.ts";
import { parseLimits } from "../../../../src/rsm/limits.ts";
import { MAX_RESULT_BYTES } from "../../../../src/rsm/outcomes.ts";
import { Sessions } from "../../../../src/rsm/sessions.ts";
import { SimRandom } from "../../../../src/simulator/mod.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import type { EntryEffect } from "../../../../src/simulator/checks/machine_checks.ts";
import type { MemberView } from "../../../../src/simulator/checks/member_view.ts";
import {
  SessionChecks,
  SessionModel,
} from "../../../../src/simulator/checks/session_checks.ts";
import { refOf } from "../../../support/rsm/runner_support.ts";
import { assertViolation } from "../../../support/simulator/fixtures.ts";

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
