/**
 * User code that never returns is stopped, and leaves no trace. The stops are
 * real, but come after a few milliseconds instead of a second.
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows, fail } from "@std/assert";
import * as z from "zod";
import { defineMachine, type GroupOf, Table } from "../../../../../mod.ts";
import {
  type CallOutcome,
  encodeBatch,
} from "../../../../../src/codec/batch.ts";
import { decodeOwnCbor, encodeCbor } from "../../../../../src/codec/cbor.ts";
import type { NamedCall } from "../../../../../src/contracts/named_calls.ts";
import { getWatchdog } from "../../../../../src/machines/define/guard/watchdog.ts";
import { BATCH_MS } from "../../../../../src/machines/define/leader/batch_runner.ts";
import type { TableMachine } from "../../../../../src/machines/define/machine.ts";
import { computeEtag } from "../../../../../src/machines/define/releases/repair.ts";
import { StagedStore } from "../../../../../src/machines/define/store/staged_store.ts";
import { Store } from "../../../../../src/machines/define/store/store.ts";
import { rpcApp } from "../../../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../../../src/testing/test_cluster.ts";
import { seededRandom } from "../../../../../src/util/random.ts";
import { scaled } from "../../../../support/effort.ts";
import { addressOf } from "../../../../support/host/world.ts";
import {
  accepting,
  assertCode,
  hooksOf,
  Leader,
  limitTime,
  untyped,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

const watchdog = present(getWatchdog() ?? undefined);
let isGuarded = false;
/** True once the guarded work has reached a loop that only a stop can end. */
let isLooping = false;

function loop(body = () => {}): never {
  for (isLooping = true;;) body();
}

/**
 * Makes stops fast. Work that is interrupted before its loop counts as starved.
 *
 * @param isGuilty Called for each interrupted loop. Otherwise, it was starved too.
 * @returns The first limit that the guard has set for each interrupted loop.
 */
function hasten(machine: TableMachine, isGuilty = () => true): number[] {
  const limits: number[] = [];
  let firstMs: number | undefined;
  limitTime(machine, { alwaysGuard: true });
  machine.guard.watchdog = (work, limitMs) => {
    const ms = firstMs ??= limitMs;
    isLooping = false;
    isGuarded = true;
    let end: { readonly error?: unknown } | undefined;
    watchdog(() => {
      try {
        work();
        end = {};
      } catch (error) {
        end = { error };
      }
      // With so short a limit, a pause of the process could make Deno's
      // interruption arrive after the work has returned, and end the test run.
      for (;;);
    }, 4 * (limitMs / ms) ** 2);
    isGuarded = false;
    if (end !== undefined && "error" in end) throw end.error;
    const isDone = end !== undefined;
    if (isDone || isLooping) firstMs = undefined;
    if (isDone) return;
    if (isLooping) limits.push(ms);
    return isLooping && isGuilty() ? limitMs : limitMs / 199;
  };
  return limits;
}

/** Returns a function like `newMachine`, and the machines that it creates. */
function collect<New extends () => unknown>(
  newMachine: New,
): [New, TableMachine[]] {
  const machines: TableMachine[] = [];
  const create = (): unknown =>
    machines[machines.push(untyped(newMachine)) - 1];
  return [create as New, machines];
}

function runBatch(leader: Leader, all: readonly NamedCall[]): CallOutcome[] {
  const outcomes: CallOutcome[] = [];
  while (outcomes.length < all.length) {
    const calls = all.slice(outcomes.length).map((it) => encodeCbor([it]));
    leader.execute(
      encodeBatch({ sender: 1, sequence: 0, isChained: false, calls }),
    );
    const [{ value }] = decodeOwnCbor(present(leader.log.at(-1))) as [
      { value: CallOutcome[] },
    ];
    outcomes.push(...value);
  }
  return outcomes;
}

function findStopped({ machine }: Leader): (string | undefined)[] {
  return hooksOf(machine).problems()
    .filter(({ code }) => code === "handlerStopped")
    .map(({ subject }) => subject);
}

const STEP = z.number().refine((step) => step >= 0 || loop());

function stepper(onStep = (step: number) => void (step === 0 && loop())) {
  const run = (_: unknown, step: number) => (onStep(step), step);
  return defineMachine({
    state: {
      count: 0,
      rows: new Table({ key: z.int(), row: STEP }),
    },
    commands: {
      step: {
        input: STEP,
        run: (state, step) => (state.count++, run(state, step)),
      },
      put: { input: z.number(), run: (state, row) => state.rows.set(1, row) },
      later: {
        input: z.number(),
        run: (_, step, ctx) => ctx.after(0, "step", step),
      },
    },
    queries: { walk: { input: STEP, run }, count: (state) => state.count },
  });
}

describe("the guard", () => {
  it("does not cut a batch by being slow to enter", () =>
    withWallClock((clock) => {
      const leader = new Leader(stepper());
      limitTime(leader.machine, { alwaysGuard: true });
      leader.machine.guard.watchdog = (work) => {
        clock.now += BATCH_MS;
        return void work();
      };
      runBatch(leader, Array(5).fill({ name: "step", input: 1 }));
      assertEquals(leader.log.length, 1);
    }));

  for (
    const [what, name, input] of [
      ["a command", "step", 0],
      ["an input schema", "step", -1],
      ["a row schema", "put", -1],
      ["the schema of a new timer", "later", -1],
    ] as const
  ) {
    it(`stops ${what}, alone and in a batch`, () => {
      for (const isBatched of [false, true]) {
        const leader = new Leader(stepper());
        hasten(leader.machine);
        const good = { name: "step", input: 1 };
        if (isBatched) {
          const outcomes = runBatch(leader, [good, { name, input }, good]);
          assertEquals(outcomes.map((it) => it.declined ?? it.value), [
            1,
            "tooSlow",
            1,
          ]);
          leader.apply();
        } else {
          leader.execute(good);
          const error = assertThrows(() => leader.call(name, input));
          assertCode(error, "tooSlow", name, "stopped");
          leader.call("step", 1);
        }
        assertEquals([leader.ask("count"), findStopped(leader)], [2, [name]]);
        assertMentions(leader.problems.join(), "restart");
      }
    });
  }

  it("stops a timer, which is then set aside", () =>
    withWallClock(() => {
      const leader = new Leader(stepper());
      hasten(leader.machine);
      for (const step of [1, 0, 1]) leader.call("later", step);
      leader.runAllDue();
      assertEquals([leader.ask("count"), findStopped(leader)], [2, ["step"]]);
      assertMentions(leader.problems.join(), "timerSetAside");
    }));

  it("stops a repair whose row schema loops", () => {
    const leader = new Leader(stepper());
    hasten(leader.machine);
    leader.call("put", 1);
    const etag = computeEtag({ revision: 1, value: encodeCbor(1) });
    const repair = { action: "set", table: "rows", key: 1, etag, value: -1 };
    assertCode(assertThrows(() => leader.call("$repair", repair)), "tooSlow");
    leader.call("$repair", { ...repair, value: 2 });
  });

  it("unbinds the state of a stopped handler", () => {
    let kept: { readonly count: number } | undefined;
    const leader = new Leader(defineMachine({
      state: { count: 0 },
      commands: {},
      queries: { keep: (state): number => (kept = state, loop()) },
    }));
    hasten(leader.machine);
    assertCode(assertThrows(() => leader.ask("keep")), "tooSlow");
    assertThrows(() => kept?.count, TypeError, "already returned");
  });

  it("fails only the calls that loop, at each read level and on any member", () => {
    const [newMachine, machines] = collect(stepper());
    return withTrio(newMachine, async (group) => {
      const { follower: { commands, queries }, trio, world } = group;
      for (const machine of machines) hasten(machine);
      const steps = [1, 0, 2, -1, 3];
      const calls = steps.flatMap((step) => [
        commands.step(step),
        queries.walk(step),
        queries.walk(step, { consistency: "stale" }),
      ]).map((call) => call.catch(({ code }) => code));
      assertEquals(
        await world.value(Promise.all(calls)),
        steps.flatMap((step) => Array(3).fill(step > 0 ? step : "tooSlow")),
      );
      assertEquals(await world.value(queries.count()), 3);
      await trio.assertEqualStates();
    });
  });

  it("stops a schema that `authorize` runs, and restores a test cluster's clocks", async () => {
    const [newMachine, machines] = collect(stepper());
    const clocks = () => [Date, Date.now, performance.now];
    const before = clocks();
    const cluster = await startTestCluster(newMachine, { size: 1 });
    try {
      for (const machine of machines) hasten(machine);
      const member = cluster.member(1);
      const app = rpcApp(member, {
        expose: ["walk"],
        authorize: ({ input }) => `caller ${input}`,
      });
      const response = await app.request("/v1", {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ name: "walk", input: -1 }),
      });
      assertMentions(await response.text(), "tooSlow");
      assertCode(await member.commands.step(0).catch((it) => it), "tooSlow");
      assertEquals(clocks(), before);
    } finally {
      await cluster.stop();
    }
  });

  it("lists a runtime that should have a watchdog, but lacks one", () => {
    const leader = new Leader(stepper());
    assertEquals(leader.problems, []);
    leader.machine.guard.watchdog = null;
    assertMentions(leader.problems.join(), "handlersUnguarded");
  });
});

describe("a call is guarded", () => {
  /** Returns the limit of each guarded run, and interrupts none. */
  function observe(machines: readonly TableMachine[]): number[] {
    const limits: number[] = [];
    for (const { guard } of machines) {
      guard.watchdog = (work, limitMs) => (limits.push(limitMs), work());
    }
    return limits;
  }

  const callAll = (
    { commands, queries }: GroupOf<ReturnType<typeof stepper>>,
  ) =>
    Promise.all([
      commands.later(1),
      queries.walk(1),
      queries.walk(1, { consistency: "stale" }),
    ]);

  for (const alwaysGuard of [false, true]) {
    it(
      alwaysGuard
        ? "always with alwaysGuard"
        : "never in a complete group, even one that wakes",
      () => {
        const [newMachine, machines] = collect(stepper());
        return withTrio(newMachine, async ({ leader, trio, world }) => {
          await world.value(callAll(leader));
          await world.advance(3_000);
          assert(leader.status().quiesced);
          const limits = observe(machines);
          await world.value(Promise.all(trio.members.map(callAll)));
          await world.advance(100);
          assertEquals([...new Set(limits)], alwaysGuard ? [2_000] : []);
        }, { tuning: { alwaysGuard, quiesceTicks: 20 } });
      },
    );
  }

  it("while a voter is silent, and no longer once it is back", () => {
    const [newMachine, machines] = collect(stepper());
    return withTrio(newMachine, async ({ follower, leader, world }) => {
      await world.value(callAll(leader));
      for (const isSilent of [true, false]) {
        world.network.drop = ({ from }) =>
          isSilent && from === addressOf(follower.id);
        await world.advance(1_100);
        const limits = observe(machines);
        await world.value(callAll(leader));
        assertEquals([...new Set(limits)], isSilent ? [750] : []);
      }
    });
  });

  it("if its client has found another member silent", () => {
    const [newMachine, machines] = collect(stepper());
    return withTrio(newMachine, async ({ follower, world }) => {
      await world.value(callAll(follower));
      const app = rpcApp(follower, {
        expose: ["step", "walk"],
        authorize: ({ input }) => `caller ${input}`,
      });
      // Both run their schema for `authorize`, but only the query runs its handler here.
      for (const [name, count] of [["walk", 2], ["step", 1]] as const) {
        for (const isFailover of [false, true]) {
          const limits = observe(machines);
          await world.value(Promise.resolve(app.request("/v1", {
            method: "POST",
            headers: { "content-type": "application/json" },
            body: JSON.stringify({ name, input: 1, hints: { isFailover } }),
          })));
          assertEquals(limits, Array(isFailover ? count : 0).fill(2_000));
        }
      }
    });
  });

  it("if it reruns a live query on a follower", () => {
    const [newMachine, machines] = collect(stepper());
    return withTrio(newMachine, async ({ leader, trio, world }) => {
      await world.value(leader.commands.step(1));
      const results = trio.members.map((it) =>
        it.live.count()[Symbol.asyncIterator]()
      );
      const next = () =>
        world.value(Promise.all(results.map((it) => it.next())));
      await next();
      const limits = machines.map((machine) => observe([machine]));
      await world.value(leader.commands.step(1));
      await next();
      assertEquals(
        limits,
        trio.members.map((it) => it === leader ? [] : [2_000]),
      );
      await Promise.all(results.map((it) => it.return?.()));
    });
  });

  it("if it is a timer that was due at an election", () =>
    withWallClock(() => {
      const leader = new Leader(stepper());
      leader.call("later", 1);
      leader.failOver();
      leader.call("later", 1);
      limitTime(leader.machine);
      const limits = observe([leader.machine]);
      leader.runAllDue();
      assertEquals([leader.ask("count"), limits], [2, [750]]);
    }));

  it("after a stop, but not after an interruption, which is only listed", () => {
    for (const isGuilty of [false, true]) {
      let runCount = 0;
      const leader = new Leader(
        stepper(() => void (runCount++ === 0 && loop())),
      );
      hasten(leader.machine, () => isGuilty);
      runBatch(leader, [{ name: "step", input: 1 }]);
      const code = isGuilty ? "handlerStopped" : "handlerInterrupted";
      assertMentions(leader.problems.join(), `${code}: step`);
      limitTime(leader.machine);
      const limits = observe([leader.machine]);
      leader.call("put", 1);
      assertEquals(limits, isGuilty ? [750] : []);
    }
  });
});

// zod completes a schema on its first use, and stays broken if that is interrupted.
describe("the schemas that all callers share run outside the guard", () => {
  it("for a request whose input `authorize` reads", async () => {
    const [newMachine, machines] = collect(stepper());
    const cluster = await startTestCluster(newMachine, { size: 1 });
    try {
      for (const machine of machines) {
        limitTime(machine, { alwaysGuard: true });
        machine.guard.watchdog = () => fail("The guard was entered");
      }
      const app = rpcApp(cluster.member(1), {
        expose: ["step", "walk"],
        authorize: ({ input }) => `caller ${input}`,
      });
      for (const name of ["step", "walk"]) {
        const response = await app.request("/v1", {
          method: "POST",
          headers: { "content-type": "application/json" },
          body: JSON.stringify({ name, input: 1, timeoutMs: "soon" }),
        });
        assertMentions(await response.text(), "invalidCommand", "timeoutMs");
      }
    } finally {
      await cluster.stop();
    }
  });

  it("for a repair", () => {
    const { machine } = new Leader(stepper());
    hasten(machine);
    const readUnderGuard = new Set<boolean>();
    const input = {
      action: "cancel",
      get id() {
        readUnderGuard.add(isGuarded);
        return "1";
      },
    };
    const place = { index: 1, term: 1, maxBytes: 1_000 };
    hooksOf(machine).fork().execute({ name: "$repair", input }, place);
    assertEquals([...readUnderGuard], [false]);
  });
});

describe("the limit of the guard", () => {
  const ask = (leader: Leader) => assertThrows(() => leader.ask("walk", 0));

  it("is long only once, and a moment for a burst of the same call", () =>
    withWallClock((clock) => {
      const leader = new Leader(stepper());
      const limits = hasten(leader.machine);
      for (let count = 0; count < 3; count++) ask(leader);
      const poison = { name: "step", input: 0 };
      runBatch(leader, [poison, poison, poison]);
      clock.now += 9_999;
      ask(leader);
      clock.now += 1;
      ask(leader);
      assertEquals(limits, [2_000, 20, 20, 750, 20, 20, 20, 750]);
    }));

  it("is below the election timeout for a request that has outlived a leader", () => {
    const [newMachine, machines] = collect(stepper());
    return withTrio(newMachine, async (group) => {
      const { follower, leader, trio, world } = group;
      await world.value(follower.commands.step(1));
      const limits = machines.map((machine) => hasten(machine));
      await trio.crash(leader.id);
      assertCode(await world.error(follower.commands.step(0)), "tooSlow");
      assertEquals(limits.flat(), [750]);
    });
  });

  /** Returns the limits of a call that gets this share of a CPU. */
  function attempts(share: number): number[] {
    const leader = new Leader(stepper());
    const { guard } = leader.machine;
    const limits: number[] = [];
    limitTime(leader.machine, { alwaysGuard: true });
    guard.watchdog = (_, limitMs) => {
      guard.running = "walk";
      limits.push(limitMs / 2_000);
      return share * limitMs;
    };
    assertCode(ask(leader), "tooSlow");
    return limits;
  }

  it("doubles while the process is starved, until the call has used up its CPU time", () => {
    assertEquals(attempts(0.25), [1]);
    assertEquals(attempts(0.01), [1, 2, 4, 8, 16, 32]);
  });

  it("ends a call that waits without using the CPU", () => {
    assertEquals(attempts(0), [1, 2, 4, 8]);
  });
});

describe("a release whose code loops", () => {
  const release = (options: object, row: z.ZodType = z.number()) =>
    defineMachine({
      state: { rows: new Table({ key: z.int(), row }) },
      commands: {
        put: {
          input: z.array(z.int()),
          run: (state, [key = 0, row]) => state.rows.set(key, row),
        },
      },
      ...options,
    });
  const migrating = (step: object) =>
    release({ version: 2, migrations: { 2: step } });
  const convert = (row: number) => row >= 0 ? row : loop();

  for (
    const [what, newMachine, fact] of [
      ["a row schema", release({}, STEP), "--key=2"],
      ["a row migration", migrating({ rows: convert }), "--key=2"],
      ["a field migration", migrating({ $fields: () => loop() }), "migration"],
    ] as const
  ) {
    it(`is refused for ${what}, with one stop`, () =>
      withWallClock(async (clock) => {
        const leader = new Leader(release({}));
        for (const key of [1, 2, 3]) leader.call("put", [key, key % 2 || -1]);
        await leader.restart(newMachine);
        const limits = hasten(leader.machine, () => (clock.now += 1_000) > 0);
        limitTime(leader.machine);
        for (let count = 0; count < 3; count++) {
          assertMentions(present(leader.check()), "stopped", fact);
        }
        assertEquals(limits, [2_000]);
      }));
  }

  it("fails the rewrite of a row, and goes on serving", async () => {
    const leader = new Leader(release({}));
    leader.call("put", [1, -1]);
    await leader.restart(migrating({ rows: convert }));
    hasten(leader.machine);
    limitTime(leader.machine);
    leader.call("put", [2, 2]);
    const error = assertThrows(() => leader.call("$migrate"));
    assertCode(error, "machineFailed", "stopped");
    leader.call("put", [1, 1]);
    leader.call("$migrate");
  });
});

describe("interruptions at generated points", () => {
  type Row = { readonly tags: Map<number, { at: number }>; note: object };
  const rowOf = (at: number): Row => ({
    tags: new Map([[at, { at }]]),
    note: { at },
  });
  const release = (version: number) =>
    defineMachine({
      version,
      migrations: version === 1 ? {} : { 2: { $rename: { old: "rows" } } },
      state: { [version === 1 ? "old" : "rows"]: new Table<number, Row>() },
      event: z.number(),
      commands: {
        change: {
          input: accepting<number[]>(),
          run(state, keys, ctx) {
            const rows = present(state.rows ?? state.old);
            // A second attempt must not see that the input is used up.
            for (let key; (key = keys.pop()) !== undefined;) {
              if (key % 7 === 0) rows.delete(key - 1);
              else rows.set(key, rowOf(rows.size + Number(rows.has(key))));
              ctx.emit(key);
            }
            return [...rows.values({ limit: 3 })];
          },
        },
        poison: {
          run(state, _, ctx): void {
            const rows = present(state.rows);
            let key = 0;
            loop(() => {
              rows.set(key++ % 50, rowOf(key));
              ctx.emit(rows.size);
              decodeOwnCbor(encodeCbor([rowOf(key), new Map(), rows.get(1)]));
            });
          },
        },
      },
      queries: { all: (state) => [...present(state.rows).entries()] },
    });

  /** Runs a program, and hangs once at each of the given accesses to a store. */
  async function run(seed: number, hangsAt?: ReadonlySet<number>) {
    const random = seededRandom(seed);
    const below = (end: number) => Math.floor(random() * end);
    const draw = () => ({
      name: "change",
      input: Array.from({ length: below(5) }, () => below(50)),
    });
    const leader = new Leader(release(1));
    leader.call("change", [1, 2, 3]);
    await leader.restart(release(2));
    let isInjected = false;
    let accessCount = 0;
    if (hangsAt !== undefined) {
      hasten(leader.machine, () => {
        const isGuilty = !isInjected;
        isInjected = false;
        return isGuilty;
      });
    }
    const restore = onStoreAccess(() => {
      if (!isGuarded || isLooping || !hangsAt?.has(++accessCount)) return;
      isInjected = true;
      loop();
    });
    const seen: unknown[] = [];
    try {
      for (let round = 0; round < 12; round++) {
        const calls: NamedCall[] = Array.from({ length: 1 + below(4) }, draw);
        const at = below(12);
        if (hangsAt && at <= calls.length) {
          calls.splice(at, 0, { name: "poison" });
        }
        const outcomes = runBatch(leader, calls);
        seen.push(outcomes.filter((_, at) => calls[at]?.name !== "poison"));
        leader.execute(draw());
        if (below(3) > 0) continue;
        seen.push(leader.apply().at(-1), leader.ask("all"));
      }
    } finally {
      restore();
    }
    leader.apply();
    const { events, machine } = leader;
    return { seen, events, checksum: machine.checksum() };
  }

  function onStoreAccess(listener: () => void): () => void {
    const methods = [
      [Store.prototype, "tree"],
      [Store.prototype, "write"],
      [StagedStore.prototype, "write"],
    ] as const;
    const restorers = methods.map(([owner, name]) => {
      const original = Reflect.get(owner, name);
      Reflect.set(owner, name, function (this: unknown, ...args: unknown[]) {
        listener();
        return Reflect.apply(original, this, args);
      });
      return () => Reflect.set(owner, name, original);
    });
    return () => restorers.forEach((undo) => undo());
  }

  it("change no result, event or checksum", () =>
    withWallClock(async () => {
      for (let seed = 1; seed <= scaled(20); seed++) {
        const random = seededRandom(-seed);
        const points = Array.from(
          { length: 8 },
          (_, at) => Math.ceil((random() + at) * 100),
        );
        const expected = await run(seed);
        assertEquals(await run(seed, new Set(points)), expected, `${seed}`);
      }
    }));

  it("leave the CBOR codec working", () => {
    const maps = encodeCbor(Array.from({ length: 500 }, () => new Map()));
    const sample = { plain: { a: 1 }, map: new Map([[1, { b: 2 }]]) };
    for (let count = 0; count < scaled(200); count++) {
      const work = count % 4 === 0
        ? () => encodeCbor(Array(100).fill(sample))
        : () => decodeOwnCbor(maps);
      assert(watchdog(() => loop(work), 1) !== undefined);
      assertEquals(decodeOwnCbor(encodeCbor(sample)), sample);
    }
  });
});

describe("the watchdog", () => {
  it("never interrupts its caller, even if the work ends just at the limit", () => {
    let endedCount = 0;
    for (let count = 0; count < 100; count++) {
      const endsAt = performance.now() + 1.8 + count / 200;
      watchdog(() => {
        while (performance.now() < endsAt);
      }, 2);
      // An escaped interruption would end the process here.
      endedCount++;
    }
    assertEquals(endedCount, 100);
  });
});
