import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as z from "zod/mini";
import {
  defineMachine,
  HandlerBugError,
  HandlerError,
  type NamedCall,
  RaftError,
} from "../../../../mod.ts";
import { unwrapReply } from "../../../../src/contracts/named_calls.ts";
import {
  accepting,
  assertCode,
  hooksOf,
  Leader,
  snapshotBytes,
  withTrio,
  withWallClock,
} from "../../../support/machines/define/support.ts";

const HOUR_MS = 3_600_000;

function defineTill(idempotency = {}, isFixed = false) {
  return defineMachine({
    state: { count: 0 },
    idempotency: { retentionMs: 24 * HOUR_MS, ...idempotency },
    event: z.string(),
    commands: {
      sell: { input: accepting<unknown>(), run: (state) => ++state.count },
      draw: { input: z._default(z.number(), Math.random), run: (_, n) => n },
      refuse: {
        run({ count }) {
          throw new HandlerError("no", `count ${count}`);
        },
      },
      broken: { run: () => isFixed || JSON.parse("{") },
      greet: {
        input: z.boolean(),
        run(_, repeats, ctx) {
          if (repeats) ctx.after(0, "greet", false);
          ctx.emit(ctx.caller ?? "nobody");
          return ctx.caller;
        },
      },
    },
    queries: { who: { input: z.undefined(), run: (_, __, at) => at.caller } },
  });
}

function send(
  leader: Leader,
  idempotencyKey: string,
  call: Partial<NamedCall> = {},
): unknown {
  leader.execute({ name: "sell", idempotencyKey, ...call });
  return unwrapReply(leader.apply().at(-1));
}

/** Returns the number of keys that were accepted. */
function fill(leader: Leader, caller?: string): number {
  let count = 0;
  const error = assertThrows(() => {
    for (; count < 1_000; count++) send(leader, `k${count}`, { caller });
  });
  assertCode(error, "tooManyKeys", "maxBytes");
  return count;
}

function wait(leader: Leader, clock: { now: number }, hours: number): void {
  for (let hour = 0; hour < hours; hour++) {
    clock.now += HOUR_MS;
    leader.runAllDue();
  }
}

describe("idempotency keys", () => {
  it("run concurrent attempts once, in order with other calls", () =>
    withTrio(defineTill(), async ({ follower: { commands }, world }) => {
      const once = { idempotencyKey: "\ud800".repeat(5_000) };
      const calls = [{}, once, once, {}, { ...once, caller: "ada" }]
        .map((options) => commands.sell(0, options));
      assertEquals(await world.value(Promise.all(calls)), [1, 2, 2, 3, 4]);
    }));

  it("refuse a missing key or caller", () =>
    withTrio(defineTill(), async ({ leader: { commands, queries }, world }) => {
      for (const value of [undefined, null, "", 7]) {
        for (const option of ["idempotencyKey", "caller"]) {
          const error = await world.error(
            commands.sell(0, { [option]: value }),
          );
          assertCode(error, "invalidCommand");
          assertEquals((error as RaftError).outcome, "notAppended");
        }
        const query = queries.who(undefined, { caller: value as string });
        assertCode(await world.error(query), "invalidCommand");
      }
      const long = commands.sell(0, { caller: "x".repeat(257) });
      assertCode(await world.error(long), "invalidCommand", "256");
    }));

  it("compare the name and the raw input, in any order of properties", () => {
    const leader = new Leader(defineTill());
    const wrap = (it: object) => ({
      input: [new Map([[1, new Set([{ it }])]])],
    });
    assertEquals(send(leader, "k", wrap({ a: 1, b: 2 })), 1);
    assertEquals(send(leader, "k", wrap({ b: 2, c: undefined, a: 1 })), 1);
    const draw = () => send(leader, "draw", { name: "draw" });
    assertEquals(draw(), draw());
    assertCode(assertThrows(() => send(leader, "draw")), "keyReused");
    const inputs = [
      1,
      "1",
      1n,
      [1],
      new Set([1]),
      new Date(1),
      new Date(2),
      Uint8Array.of(1),
      { 0: 1 },
      new Map([["0", 1]]),
      null,
      undefined,
    ];
    for (const [at, input] of inputs.entries()) {
      send(leader, `k${at}`, { input });
      for (const input of inputs.slice(at + 1)) {
        const reuse = () => send(leader, `k${at}`, { input });
        assertCode(assertThrows(reuse), "keyReused");
      }
    }
  });

  it("store a refusal, but neither a bug nor invalid input", async () => {
    const leader = new Leader(defineTill());
    const refuse = () => send(leader, "a", { name: "refuse" });
    const broken = () => send(leader, "b", { name: "broken" });
    assertThrows(refuse, HandlerError, "count 0");
    assertThrows(broken, HandlerBugError);
    assertThrows(() => send(leader, "c", { name: "greet" }), RaftError);
    await leader.restart(defineTill({}, true));
    assertEquals([send(leader, "c"), broken()], [1, true]);
    assertThrows(refuse, HandlerError, "count 0");
  });

  it("outlast a release without the command and with a shorter retention", () =>
    withWallClock(async (clock) => {
      const leader = new Leader(defineTill());
      send(leader, "k");
      const idempotency = { retentionMs: 12 * HOUR_MS };
      await leader.restart(
        defineMachine({ state: { count: 0 }, commands: {}, idempotency }),
      );
      wait(leader, clock, 24);
      assertEquals(send(leader, "k"), 1);
    }));

  it("outlast a wrong clock, and still expire", () =>
    withWallClock((clock) => {
      for (const offset of [3, 9_000, -9_000].map((it) => it * HOUR_MS)) {
        const leader = new Leader(defineTill());
        const jump = (ms: number) => {
          clock.now += ms;
          leader.failOver();
          leader.runAllDue();
        };
        send(leader, "k");
        for (let hour = 0; hour < 23; hour++) {
          wait(leader, clock, 1);
          jump(offset);
          assertEquals(send(leader, "k"), 1);
          jump(-offset);
        }
        wait(leader, clock, 32);
        assertEquals(send(leader, "k"), 2);
      }
    }));

  it("keep serving retries at the limit, and warn before it", () => {
    for (const caller of [undefined, "ada"]) {
      const newTill = defineTill({ maxBytes: 10_000 });
      const count = fill(new Leader(newTill), caller);
      const leader = new Leader(newTill);
      for (let at = 0; at < count - 1; at++) {
        if (at < count / 2) assertEquals(leader.problems, []);
        send(leader, `k${at}`, { caller });
      }
      assert(leader.problems.join().includes("keysNearLimit"));
      assert(!hooksOf(leader.machine).problems()[0]?.message.includes("ada"));
      fill(leader, caller);
      assertEquals(send(leader, "k0", { caller }), 1);
      assertEquals(leader.call("sell"), count + 1);
    }
  });

  it("are accepted again after their room is raised, or older ones expire", () =>
    withWallClock(async (clock) => {
      for (const caller of [undefined, "ada"]) {
        const leader = new Leader(defineTill({ maxBytes: 5_000 }));
        const count = fill(leader, caller);
        await leader.restart(defineTill({ maxBytes: 10_000 }));
        assertEquals(send(leader, "raised", { caller }), count + 1);
        assertEquals(leader.problems, []);
        const total = fill(leader, caller) + 1;
        wait(leader, clock, 30);
        assertEquals(send(leader, "waited", { caller }), total + 1);
      }
    }));

  it("last for 60 to 75 minutes by default", () =>
    withWallClock((clock) => {
      const leader = new Leader(defineTill({ retentionMs: undefined }));
      let minutes = 0;
      for (; minutes < 100 && send(leader, "k") === 1; minutes++) {
        clock.now += 60_000;
        leader.runAllDue();
      }
      assert(minutes > 60 && minutes <= 75, `${minutes}`);
    }));

  it("get a quarter of the state's quota, unless the definition sets their room", () => {
    const store = (maxBytes?: number) => {
      const leader = new Leader(defineMachine({
        state: {},
        idempotency: { maxBytes },
        commands: { sell: { run: () => "x".repeat(2_000) } },
      }));
      hooksOf(leader.machine).limitState(() => 8_000, () => 8_000);
      leader.execute({ name: "sell", idempotencyKey: "k" });
    };
    assertCode(assertThrows(store), "tooManyKeys", "maxBytes");
    store(4_000);
  });

  it("get the same room, however much of the quota timers reserve", () => {
    const count = (timers: number) => {
      const leader = new Leader(defineTill());
      hooksOf(leader.machine).limitState(() => 80_000, () => 80_000);
      for (let at = 0; at < timers; at++) leader.call("greet", true);
      return fill(leader);
    };
    assertEquals(count(50), count(0));
  });

  it("leave room for other callers, and expire in slices without a trace", () =>
    withWallClock(async (clock) => {
      const newTill = defineTill({ maxBytes: 26_000 });
      const [leader, keyless] = [new Leader(newTill), new Leader(newTill)];
      leader.maxBytes = 1_500;
      const counts = ["ada", "bob", undefined].map((it) => fill(leader, it));
      assertEquals(counts, [50, 25, 26]);
      wait(leader, clock, 24);
      assertEquals(leader.log.length, 101 + 12);
      assert(leader.machine.dueCommands(0)?.isPersistent);
      wait(leader, clock, 6);
      assertEquals(leader.machine.dueCommands(0), { commands: [] });
      for (let at = 0; at < 101; at++) keyless.call("sell");
      assertEquals(
        await snapshotBytes(leader.machine),
        await snapshotBytes(keyless.machine),
      );
    }));
});

describe("the caller", () => {
  it("reaches commands and queries", () =>
    withTrio(
      defineTill(),
      async ({ follower: { commands, queries }, world }) => {
        const ada = { caller: "ada" };
        const seen = await world.value(
          Promise.all([
            commands.greet(false, ada),
            commands.greet(false),
            queries.who(undefined, ada),
            queries.who(),
          ]),
        );
        assertEquals(seen, ["ada", undefined, "ada", undefined]);
      },
    ));

  it("does not pass to timers, which a retry does not start again", () => {
    const leader = new Leader(defineTill());
    const call = { name: "greet", input: true, caller: "ada" };
    assertEquals(send(leader, "k", call), send(leader, "k", call));
    leader.runAllDue();
    assertEquals(leader.events, ["ada", "nobody"]);
  });
});
