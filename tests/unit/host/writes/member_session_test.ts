import { describe, it } from "node:test";
import { assertEquals, assertRejects, assertStrictEquals } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  MemberSession,
  type SessionContext,
} from "../../../../src/host/writes/session.ts";
import { systemClock } from "../../../../src/util/clock.ts";
import { CommandCodec } from "../../../../src/rsm/command_codec.ts";

const codec = new CommandCodec<string>({ command: { parse: String } });

/** Returns a context whose proposals succeed immediately. */
function contextWith(
  changes: Partial<SessionContext<string, null>>,
): SessionContext<string, null> {
  return {
    clock: systemClock(),
    timeoutMs: 1_000,
    limits: { window: 1_024, announce() {} },
    runner: {
      resultEntry: () => undefined,
      codec,
    },
    status: () => ({ commitIndex: 1, ready: true }),
    encode: (command) => codec.encode(command),
    hold: (_bytes, _wait, prepare) => prepare(1),
    propose: () => Promise.resolve({ index: 1, term: 1, result: null }),
    catchUp: () => Promise.resolve(),
    ...changes,
  };
}

describe("MemberSession.propose()", () => {
  it("uses one deadline for all log entries that a command needs", async () => {
    let now = 0;
    const timeouts: number[] = [];
    const context = contextWith({
      clock: { ...systemClock(), now: () => now },
      limits: {
        window: 1,
        announce: ({ deadline }) => timeouts.push(deadline - now),
      },
      runner: {
        codec,
        resultEntry: (session) => ({
          session,
          type: "result",
          result: new Uint8Array(1),
        }),
      },
      propose: (_, { deadline }) => {
        timeouts.push(deadline - now);
        now += 400;
        return Promise.resolve({ index: 1, term: 1, result: null });
      },
    });
    const session = new MemberSession("a", context);
    await session.propose("command", { sequence: 0 });
    assertEquals(timeouts, [1_000, 1_000, 600]);
  });

  it("needs no initial read, and uses the commit index as afterIndex", async () => {
    let commitIndex = 4;
    const sent: unknown[] = [];
    const context = contextWith({
      status: () => ({ commitIndex, ready: true }),
      catchUp: () => Promise.reject(new Error("no read is needed")),
      propose: (data) => {
        const { session } = codec.decode(data);
        sent.push([session?.sequence, session?.afterIndex]);
        commitIndex += 3;
        return Promise.resolve({ index: commitIndex, term: 1, result: null });
      },
    });
    const session = new MemberSession("a", context);
    await session.propose("command");
    await session.propose("command");
    assertEquals(sent, [[0, 4], [1, 7]]);
  });

  it("refuses afterIndex without a sequence", async () => {
    const session = new MemberSession("a", contextWith({}));
    await assertRejects(
      () => session.propose("command", { afterIndex: 1 }),
      TypeError,
    );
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
    for (
      const changes of [
        { catchUp: reject, status: () => ({ commitIndex: 0, ready: false }) },
        { propose: reject },
      ]
    ) {
      const session = new MemberSession("a", contextWith(changes));
      const error = await session.propose("command", { signal })
        .catch((error) => error);
      assertStrictEquals(error, reason);
    }
  });
});
