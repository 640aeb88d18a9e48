import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertMatch,
  assertNotEquals,
  assertRejects,
} from "@std/assert";
import * as z from "zod";
import { defineMachine, HandlerError, Table } from "../../../../mod.ts";
import {
  shrink,
  type SimOverrides,
  simulate,
} from "../../../../src/simulator/mod.ts";
import { Adder, adding } from "../../../support/simulator/adder.ts";
import {
  findFailure,
  reachMarks,
} from "../../../support/simulator/fixtures.ts";
import { createReplacer } from "../../../support/simulator/trace.ts";

const overrides: SimOverrides = {
  ticks: 200,
  members: 3,
  groups: 1,
  clients: { count: 2, thinkMs: 200 },
  faults: { kinds: ["bounce", "stepClock"], gapMs: 700 },
  protocol: { kinds: [] },
};

/** Returns a machine whose only command stores what `run` returns. */
function storing(run: () => unknown) {
  const machine = defineMachine({
    state: { value: null as unknown },
    commands: { store: { run: (state) => state.value = run() } },
  });
  const command = { name: "store" } as const;
  const next = () => ({ type: "command", command } as const);
  return { machine, next, overrides };
}

describe("simulate() with a defined machine", () => {
  it("gives handlers the same times and random numbers for the same seed, on every runtime", async () => {
    const real = () => [Date, Date.now, Math.random, crypto.randomUUID];
    const before = real();
    const valuesOf = async (seed: number) => {
      const values: unknown[][] = [];
      const { failure } = await simulate({
        seed,
        ...storing(() => {
          const [word] = crypto.getRandomValues(new Uint16Array(1));
          const times = [new Date(), Date.now(), performance.now()];
          values.push([crypto.randomUUID(), Math.random(), word, ...times]);
          return times;
        }),
      });
      assertEquals(failure, undefined);
      return values;
    };
    const first = await valuesOf(1);
    assertEquals(await valuesOf(1), first);
    assertNotEquals((await valuesOf(2))[0], first[0]);
    assertEquals(new Set(first.map(([id]) => id)).size, first.length);
    assertEquals(first[0]?.[0], "51121b43-c94e-41f2-bfc1-a0cb848247a5");
    assertEquals(real(), before);
  });

  it("replays a run whose handlers draw random numbers", async () => {
    const drawing = storing(() => "x".repeat(500 * Math.random()));
    const record = async () => {
      const lines: string[] = [];
      const replacer = createReplacer();
      const { failure, hash } = await simulate({
        seed: 1,
        ...drawing,
        onEvent: (line) => lines.push(JSON.stringify(line, replacer)),
      });
      return { check: failure?.check, hash, lines };
    };
    assertEquals(await record(), await record());
  });

  it("batches the calls, and cuts some of the batches", async () => {
    const clients = { ...overrides.clients, batchCount: 8 };
    await reachMarks(
      4,
      ["commandsInOneEntry", "batchCutForTime"],
      (seed) =>
        simulate({
          seed,
          ...storing(() => Math.random()),
          overrides: { ...overrides, clients, sessions: { clientRate: 0 } },
        }),
    );
  });

  it("keeps a timer recurring while the clocks jump", async () => {
    let stallCount = 0;
    const machine = defineMachine({
      state: { tickAt: 0, stall: { term: 0, since: 0 } },
      commands: {
        tick: {
          run(state, _, ctx) {
            if (state.tickAt > Date.now() + 60_000) stallCount++;
            state.tickAt = Date.now();
            state.stall = { term: 0, since: 0 };
            ctx.after(500, "tick");
          },
        },
        probe: {
          run(state, _, { after, term }) {
            if (state.tickAt === 0) after(0, "tick");
            state.tickAt ||= Date.now();
            if (state.tickAt < Date.now() + 60_000) return;
            const ms = Date.now() - state.stall.since;
            // Another leader or another jump restarts the measurement.
            if (state.stall.term !== term || ms < 0 || ms > 5_000) {
              state.stall = { term, since: Date.now() };
            } else if (ms > 3_000) {
              throw new RangeError("The timer has stopped");
            }
          },
        },
      },
    });
    const command = { name: "probe" } as const;
    for (let seed = 1; stallCount === 0; seed++) {
      assert(seed <= 10, "No clock has gone back");
      const { failure } = await simulate({
        seed,
        machine,
        next: () => ({ type: "command", command }),
        overrides: {
          ...overrides,
          faults: { kinds: ["stepClock"], gapMs: 700 },
        },
      });
      assertEquals(failure, undefined);
    }
  });

  it("fails a run in which a handler throws a runtime error", async () => {
    const parsing = storing(() => JSON.parse("{"));
    const { failure } = await simulate({ seed: 1, ...parsing });
    assertEquals(failure?.check, "handlerBug");
  });

  it("fails a run in which the machine refuses every command", async () => {
    const command = { name: "store", input: 5 };
    const { failure } = await simulate<unknown, unknown, unknown, unknown>({
      seed: 1,
      ...storing(() => null),
      next: () => ({ type: "command", command }),
    });
    assertMatch(
      failure?.message ?? "",
      /refused every command.*no input schema/,
    );
  });

  it("finds a bug with the invariant, reports where it occurs, and shrinks the run", async () => {
    const newShop = defineMachine({
      state: { stock: 5, carts: new Table<number, true>() },
      commands: {
        reserve: {
          run(state, _, ctx) {
            if (state.stock === 0) throw new HandlerError("soldOut");
            state.stock--;
            state.carts.set(ctx.id, true);
            ctx.after(500, "release", ctx.id);
          },
        },
        release: {
          input: z.int(),
          run(state, cart) {
            // The bug: the cart may be gone already.
            state.carts.delete(cart);
            state.stock++;
          },
        },
        empty: {
          run(state) {
            state.stock += state.carts.size;
            state.carts.clear();
          },
        },
      },
    });
    const smallest = await shrink({
      overrides,
      maxRuns: 8,
      run: (overrides) =>
        simulate({
          seed: 1,
          overrides,
          machine: newShop,
          next: (random) => ({
            type: "command",
            command: { name: random.chance(0.8) ? "reserve" : "empty" },
          }),
          invariant: ({ carts, stock }) => stock + carts.size === 5,
        }),
    });
    const { failure, options } = smallest?.result ?? {};
    assertEquals([failure?.kind, options?.members], ["safety", 1]);
    assertMatch(
      failure?.message ?? "",
      /^With seed 1, the invariant fails on member 1.* entry \d+ .*"name":.*: it returned false$/,
    );
  });

  for (const name of ["set", "ring"] as const) {
    it(`names the command "${name}" if it breaks the invariant`, async () => {
      const machine = defineMachine({
        state: { last: "" },
        commands: {
          set: {
            run(state, _, ctx) {
              state.last = "set";
              ctx.after(100, "ring", 7);
            },
          },
          ring: { input: z.int(), run: (state) => state.last = "ring" },
        },
      });
      const { failure } = await simulate({
        seed: 1,
        overrides: { ...overrides, clients: { count: 1, batchCount: 1 } },
        machine,
        next: () => ({ type: "command", command: { name: "set" } }),
        invariant: ({ last }) => last !== name,
      });
      assertEquals(
        failure?.message.match(/at entry \d+ (.*): it returned false$/)?.[1],
        name === "set"
          ? '{"name":"set"}'
          : '{"name":"ring","input":7} from a timer',
      );
    });
  }

  it("passes a class-based machine instance to the invariant", async () => {
    const error = new Error("too much");
    const { failure } = await simulate({
      seed: 1,
      overrides,
      ...adding(() => new Adder()),
      machine: () => new Adder(),
      invariant(adder) {
        if (Number(adder.query()) > 20) throw error;
      },
    });
    assertEquals(failure?.check, "invariant");
    assertEquals(Object(failure?.cause).cause, error);
  });

  it("fails if a handler has a bug, and returns other warnings once", async () => {
    const buggy = storing(() => new Array(-1));
    const { failure } = await simulate({ seed: 1, ...buggy });
    assertEquals(failure?.check, "handlerBug");
    const large = storing(() => "x".repeat(9_000 + Math.random() * 100));
    const result = await simulate({ seed: 1, ...large });
    assertEquals(result.failure, undefined);
    assertEquals(result.problems.map(({ code }) => code), ["largeField"]);
  });

  it("recovers despite a self-rescheduling timer and mostly rejected calls", async () => {
    let tickCount = 0;
    const machine = defineMachine({
      state: { isTicking: false },
      commands: {
        tick: {
          input: z.int(),
          run(state, count, ctx) {
            if (state.isTicking && count === 0) throw new HandlerError("busy");
            state.isTicking = true;
            tickCount = Math.max(tickCount, count);
            ctx.after(1, "tick", count + 1);
          },
        },
      },
      queries: { now: { input: z.int(), run: () => Date.now() } },
    });
    const { failure } = await simulate({
      seed: 1,
      overrides: {
        ...overrides,
        core: { quiesceTicks: 20 },
        faults: { kinds: [] },
        host: { applyMs: 0, turnMs: 0 },
      },
      machine,
      next(random) {
        const input = random.pick([0, 0.5, 0.5, 0.5]);
        return random.chance(0.5)
          ? { type: "command", command: { name: "tick", input } }
          : { type: "query", query: { name: "now", input } };
      },
    });
    assertEquals(failure, undefined);
    assert(tickCount > 10, `${tickCount} ticks`);
  });
});

describe("simulate() with an upgrade", () => {
  const newFirst = defineMachine({
    state: { rows: new Table<number, { text: string }>() },
    commands: {
      add: { run: ({ rows }, _, { id }) => rows.set(id, { text: "" }) },
    },
  });

  it("ends some runs with a rollback", async () => {
    const upgrade = defineMachine({
      state: { rows: new Table<number, { text: string }>(), clears: 0 },
      commands: { clear: { run: (state) => state.clears++ } },
    });
    await reachMarks(12, ["rolledBack", "requestRefused"], (seed) =>
      simulate({
        seed,
        overrides,
        machine: newFirst,
        upgrade,
        next: (random) => ({
          type: "command",
          command: { name: random.chance(0.5) ? "add" : "clear" },
        }),
        invariant: ({ rows }) => rows.first()?.[1].text !== null,
      }));
  });

  it("fails if a migration throws", async () => {
    const upgrade = defineMachine({
      state: { rows: new Table<number, { words: string[] }>() },
      commands: {},
      version: 2,
      migrations: { 2: { rows: ({ txt }) => ({ words: txt.split(" ") }) } },
    });
    const { check, message } = await findFailure(6, (seed) =>
      simulate({
        seed,
        overrides,
        machine: newFirst,
        upgrade,
        next: () => ({ type: "command", command: { name: "add" } }),
      }));
    assertEquals(check, "handlerBug");
    assertMatch(message, /release 2 .*Cannot migrate the state to version 2/);
  });

  it("refuses an upgrade without a machine", async () => {
    await assertRejects(
      // @ts-expect-error: `machine` and `next` are required.
      () => simulate({ seed: 1, upgrade: newFirst }),
      TypeError,
      "machine is missing",
    );
  });
});

/** Only the compiler checks this function. */
function _wrongTypes(): void {
  const { machine, next } = storing(Date);
  // @ts-expect-error: the state has no such field
  simulate({ seed: 1, machine, next, invariant: (state) => state.other > 0 });
  simulate({
    seed: 1,
    machine,
    // @ts-expect-error: the machine has no such command
    next: () => ({ type: "command", command: { name: "other" } }),
  });
}
