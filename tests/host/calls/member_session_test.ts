import { describe, it } from "node:test";
import { assert, assertEquals, assertStrictEquals } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import {
  MemberSession,
  type SessionContext,
} from "../../../src/host/calls/session.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { CommandCodec } from "../../../src/rsm/command_codec.ts";
import { parseLimits } from "../../../src/rsm/limits.ts";

const codec = new CommandCodec<string>({ parse: String });

/** Returns a context whose proposals succeed immediately. */
function contextWith(
  changes: Partial<SessionContext<string, null>>,
): SessionContext<string, null> {
  const sessionLimits = parseLimits({});
  return {
    clock: systemClock(),
    timeoutMs: 1_000,
    limits: undefined,
    isAnnounced: false,
    runner: {
      sessionLimits,
      lastSequence: () => -1,
      resultEntry: () => undefined,
    },
    status: () => ({ commitIndex: 1, ready: true, role: "leader" }),
    encode: (command) => codec.encode(command),
    hold: (_, prepare) => prepare(),
    propose: () => Promise.resolve({ index: 1, term: 1, result: null }),
    catchUp: () => Promise.resolve(),
    ...changes,
  };
}

describe("MemberSession.propose()", () => {
  it("uses one deadline for all log entries that a command needs", async () => {
    let now = 0;
    const limits = parseLimits({});
    const timeouts: (number | undefined)[] = [];
    const context = contextWith({
      clock: { ...systemClock(), now: () => now },
      limits,
      runner: {
        sessionLimits: limits,
        lastSequence: () => -1,
        resultEntry: (session) => ({
          ...session,
          type: "result",
          result: new Uint8Array(1),
        }),
      },
      propose: (_, { timeoutMs }) => {
        timeouts.push(timeoutMs);
        now += 400;
        return Promise.resolve({ index: 1, term: 1, result: null });
      },
    });
    const session = new MemberSession("a", context);
    await session.propose("command", { sequence: 0 });
    assertEquals(timeouts, [1_000, 600, 200]);
  });

  it("finds a free sequence while another session of the client always has 100 commands in progress", async () => {
    let applied = 0;
    let attemptCount = 0;
    const context = contextWith({
      runner: {
        sessionLimits: parseLimits({}),
        lastSequence: () => applied,
        resultEntry: () => undefined,
      },
      propose: (data) => {
        const entry = codec.decode(data);
        assert("session" in entry && entry.session !== undefined);
        const { sequence } = entry.session;
        if (sequence > applied + 100) {
          return Promise.resolve({ index: 1, term: 1, result: null });
        }
        applied += 100;
        const code = ++attemptCount < 50 ? "sequenceReused" : "timeout";
        const message = `Sequence ${sequence} is used`;
        return Promise.reject(new RaftError(code, message));
      },
    });
    await new MemberSession("a", context).propose("command");
    assert(attemptCount > 0);
  });

  it("rejects with the reason of the signal, even if that is a RaftError", async () => {
    const reason = new RaftError("sequenceReused", "another command failed");
    const signal = AbortSignal.abort(reason);
    let calls = 0;
    const reject = () => {
      // Without this limit, an endless loop would block the test.
      if (++calls > 100) throw new Error("the proposals do not end");
      return Promise.reject(reason);
    };
    for (const changes of [{ catchUp: reject }, { propose: reject }]) {
      const session = new MemberSession("a", contextWith(changes));
      const error = await session.propose("command", { signal })
        .catch((error) => error);
      assertStrictEquals(error, reason);
    }
  });
});
