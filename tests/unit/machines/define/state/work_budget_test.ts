/** A call has one counted limit, and its author hears of it before calls fail. */
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import {
  accepting,
  assertCode,
  Leader,
  limitTime,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import {
  assertEachMentions,
  assertMentions,
} from "../../../../support/messages.ts";
import { times } from "../../../../support/shapes.ts";

/** `work` and `ask` pass their number to `body`, with a function that reads a row. */
function start(body: (count: number, read: () => unknown) => unknown): Leader {
  const input = z.number();
  const leader = new Leader(defineMachine({
    state: { rows: new Table<number, unknown>() },
    commands: {
      put: {
        input: accepting<unknown>(),
        run: ({ rows }, row) => rows.set(0, row),
      },
      grow: {
        input,
        run: ({ rows }, count) => rows.set(1, times(count, () => 0)),
      },
      work: { input, run: ({ rows }, count) => body(count, () => rows.get(0)) },
      later: { input, run: (_, count, ctx) => ctx.after(0, "work", count) },
    },
    queries: {
      ask: ({ rows }, count: number) => body(count, () => rows.get(0)),
    },
  }));
  leader.call("put", "x".repeat(100_000));
  return leader;
}

describe("the limit of a call", () => {
  it("is listed above its half, and again when a call fails, even one that catches the error", () =>
    withWallClock((clock) => {
      const leader = start((count, read) => {
        try {
          for (let at = 0; at < count; at++) read();
        } catch {
          // This must not turn the failure into a partial answer.
        }
      });
      leader.ask("ask", 700);
      assertEquals(leader.problems, []);
      leader.ask("ask", 1_000);
      assertEachMentions(leader.problems, [
        "callNearLimit",
        "ask",
        "62%",
        "read: 1000",
      ]);
      const error = assertThrows(() => leader.ask("ask", 2_000));
      assertCode(error, "tooLarge", "ask", "50000 rows", "Split");
      assertMentions(leader.problems.join(), "callOverLimit: a call of ask");
      clock.now += 600_000;
      assertEquals(leader.problems, []);
    }));

  it("is not the only one with a warning: a row, a result and an answer have one too", () => {
    const paths: [name: string, count: number, subject: string][] = [
      ["grow", 30_000, "state.rows[1]"],
      ["work", 600_000, "the result"],
      ["ask", 9 << 20, "the answer"],
    ];
    for (const [name, count, subject] of paths) {
      const leader = start((count) => "x".repeat(count));
      const call = (count: number) =>
        leader[name === "ask" ? "ask" : "call"](name, count);
      call(count);
      assertEachMentions(leader.problems, ["callNearLimit", name, subject]);
      assertCode(assertThrows(() => call(2 * count)), "tooLarge");
      assertMentions(
        leader.problems.join(),
        `callOverLimit: a call of ${name}`,
      );
    }
  });

  it("quarantines a timer without pausing the others of its command", () =>
    withWallClock(() => {
      const done: number[] = [];
      const leader = start((count, read) => {
        for (let at = 0; at < count; at++) read();
        done.push(count);
      });
      for (const count of [1e6, 1e6, 1e6, 1e6, 1]) leader.call("later", count);
      leader.runAllDue();
      assertEquals(done, [1]);
      assertMentions(
        leader.problems.join(),
        "timerQuarantined",
        "4 in all",
        "callOverLimit",
      );
    }));
});

describe("the time of a call", () => {
  it("does not count against 80 lookups that are paused again and again while other threads compute", () =>
    withWallClock((clock) => {
      process.threadCpuUsage = () => ({ system: 0, user: 0 });
      const leader = start((pauseMs, read) => {
        for (let at = 0; at < 80; at++) {
          if (at % 20 === 10) clock.now += pauseMs;
          assert(read());
        }
      });
      limitTime(leader.machine);
      for (const pauseMs of [150, 1_300]) {
        leader.ask("ask", pauseMs);
        leader.call("work", pauseMs);
      }
      assertEquals(leader.problems, []);
    }));

  it("is listed if the handler computes for long without touching the state", () =>
    withWallClock((clock) => {
      const leader = start((ms) => clock.now += ms);
      limitTime(leader.machine);
      leader.call("work", 300);
      assertEquals(leader.problems, []);
      leader.call("work", 400);
      assertEachMentions(leader.problems, ["callNearLimit", "work", "400 ms"]);
    }));
});
