import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { defineMachine, HandlerError } from "../../../../../mod.ts";
import { REPAIR } from "../../../../../src/machines/define/calls.ts";
import { readSnapshot } from "../../../../../src/machines/define/snapshot.ts";
import {
  accepting,
  assertCode,
  Leader,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { assertEachMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

const DAY_MS = 86_400_000;
const YEAR_MS = 365 * DAY_MS;

/** An alarm clock whose bell is broken for the label "bad" until a repair. */
function alarms() {
  return defineMachine({
    state: { isRepaired: false, rings: 0 },
    event: z.string(),
    commands: {
      start: {
        input: accepting<[delayMs: number, label: string][]>(),
        run: (_, timers, ctx) =>
          timers.map(([delayMs, label]) => ctx.after(delayMs, "ring", label)),
      },
      cancel: {
        input: accepting<string>(),
        run: (_, id, ctx) => ctx.cancel(id),
      },
      startAndCancel: {
        run: (_state, _input, ctx) => ctx.cancel(ctx.after(0, "ring", "a")),
      },
      ring: {
        input: z.string(),
        run(state, label, ctx) {
          state.rings++;
          ctx.emit(label);
          if (label === "bad" && !state.isRepaired) {
            throw new HandlerError("no");
          }
          if (label === "snooze") ctx.after(100, "ring", "again");
          if (label === "tick") ctx.after(1_000, "ring", "tick");
          if (label === "huge") ctx.emit("x".repeat(2 << 20));
        },
      },
      repair: { run: (state) => state.isRepaired = true },
    },
    queries: { rings: (state) => state.rings },
  });
}

function start(leader: Leader, delayMs: unknown, label: unknown): unknown {
  return (leader.call("start", [[delayMs, label]]) as string[])[0];
}

/** Asserts that the next timer is due in exactly `ms`, and runs it. */
function runAfter(ms: number, leader: Leader, clock: { now: number }): void {
  clock.now += ms - 1;
  assertEquals(leader.runDue(), 0);
  clock.now += 1;
  assertEquals(leader.runDue(), 1);
}

async function assertNoTimerRows({ machine }: Leader): Promise<void> {
  const store = await readSnapshot(machine.snapshot().chunks());
  const names = store.capture().flatMap(([name, rows]) =>
    Array.from(rows.entries(), () => name)
  );
  assertEquals(names.filter((name) => /\$timers|\$postponed/.test(name)), []);
}

describe("a timer", () => {
  it("fires when it is due, and can start the next one", () =>
    withWallClock(async (clock) => {
      const leader = new Leader(alarms());
      start(leader, 499.5, "snooze");
      runAfter(500, leader, clock);
      runAfter(100, leader, clock);
      assertEquals(leader.events, ["snooze", "again"]);
      await assertNoTimerRows(leader);
    }));

  it("wakes the host when it is due", () =>
    withWallClock((clock) => {
      const leader = new Leader(alarms());
      start(leader, 5_000, "a");
      assertEquals(leader.machine.dueCommands(7)?.nextAt, 5_007);
      clock.now += 4_800;
      assertEquals(leader.machine.dueCommands(7)?.nextAt, 207);
    }));

  it("fires once if its request is executed twice", () =>
    withWallClock(() => {
      const leader = new Leader(alarms());
      start(leader, -5, "a");
      const [fire] = present(leader.machine.dueCommands(0)).commands;
      leader.execute(present(fire));
      leader.runAllDue();
      assertEquals(leader.events, ["a"]);
    }));

  it("fires in deadline order, with ties broken by start order", () =>
    withWallClock((clock) => {
      const leader = new Leader(alarms());
      const labels = Array.from({ length: 320 }, (_, at) => `${at}`);
      start(leader, 11, "last");
      for (const label of labels.slice(0, 20)) start(leader, 10, label);
      leader.call("start", labels.slice(20).map((label) => [10, label]));
      start(leader, 9, "first");
      clock.now += 11;
      assertEquals(leader.runDue(), 256);
      leader.runAllDue();
      assertEquals(leader.events, ["first", ...labels, "last"]);
    }));

  it("follows the leader's clock, even if it is behind", () =>
    withWallClock(async (clock) => {
      const leader = new Leader(alarms());
      start(leader, 0, "a");
      const [fire] = present(leader.machine.dueCommands(0)).commands;
      await leader.restart(alarms());
      clock.now -= 3_000;
      leader.execute(present(fire));
      leader.apply();
      assertEquals(leader.events, []);
      runAfter(3_000, leader, clock);
      assertEquals(leader.events, ["a"]);
    }));

  it("can be cancelled until it fires, even when its request is in flight", () =>
    withWallClock(async () => {
      const leader = new Leader(alarms());
      const [one, other] = [start(leader, 0, "a"), start(leader, 0, "b")];
      const { commands } = present(leader.machine.dueCommands(0));
      assertEquals(leader.call("cancel", one), true);
      assertEquals(leader.call("startAndCancel"), true);
      for (const command of commands) leader.execute(command);
      for (const id of [one, other, "", "7", "text", "x".repeat(3_000)]) {
        assertEquals(leader.call("cancel", id), false);
      }
      assertEquals(leader.events, ["b"]);
      await assertNoTimerRows(leader);
    }));

  it("fails the call that starts or cancels it with a wrong argument", async () => {
    const leader = new Leader(alarms());
    for (const delayMs of [NaN, Infinity, "5", undefined, null]) {
      const error = assertThrows(() => start(leader, delayMs, "a"));
      assertCode(error, "RangeError", "delay");
    }
    const error = assertThrows(() => start(leader, 0, 7));
    assertCode(error, "TypeError", "ring refuses its input");
    assertCode(assertThrows(() => leader.call("cancel")), "TypeError", "id");
    await assertNoTimerRows(leader);
  });
});

describe("a timer whose command fails", () => {
  it("is reported, backs off up to a minute, and changes nothing until it succeeds", () =>
    withWallClock(async (clock) => {
      const leader = new Leader(alarms());
      start(leader, 1, "bad");
      for (const ms of [1, 1e3, 2e3, 4e3, 8e3, 16e3, 32e3, 60e3, 60e3]) {
        runAfter(ms, leader, clock);
      }
      assertEachMentions(leader.problems, ["timerFailed", "ring"]);
      leader.call("repair");
      runAfter(60_000, leader, clock);
      assertEquals([leader.events, leader.ask("rings")], [["bad"], 1]);
      assertEquals(leader.problems, []);
      await assertNoTimerRows(leader);
    }));

  it("ignores a duplicate request during its backoff", () =>
    withWallClock((clock) => {
      const leader = new Leader(alarms());
      start(leader, 0, "bad");
      const [fire] = present(leader.machine.dueCommands(0)).commands;
      leader.runAllDue();
      leader.call("repair");
      leader.execute(present(fire));
      leader.apply();
      assertEquals(leader.events, []);
      runAfter(1_000, leader, clock);
      assertEquals(leader.events, ["bad"]);
    }));

  it("blocks no other timer, and can still be cancelled by its id", () =>
    withWallClock(async () => {
      const leader = new Leader(alarms());
      const ids = [start(leader, 0, "bad"), start(leader, 0, "huge")];
      start(leader, 0, "a");
      leader.runAllDue();
      assertEquals(leader.events, ["a"]);
      for (const id of ids) assertEquals(leader.call("cancel", id), true);
      await assertNoTimerRows(leader);
    }));

  it("can be rescheduled even with a maximum-size input", () =>
    withWallClock(() => {
      const leader = new Leader(defineMachine({
        state: {},
        commands: {
          start: {
            input: z.int(),
            run: (_, length, ctx) => ctx.after(0, "fail", "x".repeat(length)),
          },
          fail: {
            input: z.string(),
            run() {
              throw new HandlerError("no");
            },
          },
        },
      }));
      leader.call("start", 1);
      leader.maxBytes = 2_000;
      const error = assertThrows(() => leader.call("start", 998));
      assertCode(error, "RangeError", "1001 bytes", "maxEntryBytes");
      leader.call("start", 997);
      assertEquals([leader.runDue(), leader.runDue()], [2, 0]);
    }));

  it("is kept by an old leader without the command, and fires on a new one", () =>
    withWallClock(async (clock) => {
      const leader = new Leader(alarms());
      start(leader, 0, "a");
      await leader.restart(
        defineMachine({ state: {}, commands: {} }),
      );
      // The release records itself, and tries the timer.
      assertEquals(leader.runDue(), 2);
      await leader.restart(alarms());
      leader.runDue();
      runAfter(1_000, leader, clock);
      assertEquals(leader.events, ["a"]);
    }));
});

describe("after the clock has gone back, a timer", () => {
  it("keeps recurring in a group whose clock was a year ahead for 4 s", () =>
    withTrio(alarms(), async ({ leader, trio, world }) => {
      await world.value(leader.commands.start([[0, "tick"]]));
      const { now } = Date;
      Date.now = () => now() + YEAR_MS;
      await world.advance(4_000);
      Date.now = now;
      await world.advance(2_000);
      const before = await world.value(leader.queries.rings());
      await world.advance(3_100);
      assertEquals(await world.value(leader.queries.rings()), before + 3);
      await trio.assertEqualStates();
    }));

  it("waits for its delay again, after any jump and also on a new leader", () =>
    withWallClock(async (clock) => {
      for (const ms of [21_000, DAY_MS, YEAR_MS]) {
        const leader = new Leader(alarms());
        start(leader, 2 * YEAR_MS, "older");
        clock.now += 2 * ms;
        start(leader, 1_000, "tick");
        for (let jump = 0; jump < 2; jump++) {
          clock.now -= ms;
          await leader.restart(alarms());
          leader.runAllDue();
        }
        assertEquals(leader.problems, []);
        for (let tick = 0; tick < 3; tick++) runAfter(1_000, leader, clock);
        assertEquals(leader.events, ["tick", "tick", "tick"]);
      }
    }));

  it("keeps its deadline if it was the new time that was wrong", () =>
    withWallClock((clock) => {
      const leader = new Leader(alarms());
      clock.now += YEAR_MS;
      start(leader, DAY_MS, "a");
      const cancelled = start(leader, DAY_MS, "b");
      for (let round = 0; round < 5; round++) {
        for (const ms of [-YEAR_MS, YEAR_MS]) {
          clock.now += ms;
          leader.failOver();
          leader.runAllDue();
        }
      }
      assertEquals([leader.events, leader.problems], [[], []]);
      assertEquals(leader.call("cancel", cancelled), true);
      runAfter(DAY_MS, leader, clock);
      assertEquals(leader.events, ["a"]);
    }));

  it("continues its backoff, which an operator can end", () =>
    withWallClock(async (clock) => {
      const leader = new Leader(alarms());
      clock.now += YEAR_MS;
      const id = start(leader, 0, "bad");
      leader.runAllDue();
      clock.now -= YEAR_MS;
      leader.runAllDue();
      for (const ms of [1_000, 2_000]) runAfter(ms, leader, clock);
      leader.call("repair");
      leader.call(REPAIR, { action: "retry", id });
      leader.runAllDue();
      assertEquals([leader.events, leader.problems], [["bad"], []]);
      await assertNoTimerRows(leader);
    }));

  it("is rewound in slices that fit in an entry, across a restart", () =>
    withWallClock(async (clock) => {
      const leader = new Leader(alarms());
      const labels = Array.from(
        { length: 40 },
        (_, at) => `${at}`.repeat(at * 12),
      );
      leader.maxBytes = 2_000;
      clock.now += YEAR_MS;
      for (const label of labels) start(leader, 500, label);
      clock.now -= YEAR_MS;
      leader.runDue();
      await leader.restart(alarms());
      leader.runAllDue();
      clock.now += 500;
      leader.runAllDue();
      assertEquals(leader.events, labels);
      await assertNoTimerRows(leader);
    }));
});
