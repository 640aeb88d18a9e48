/** Handlers that block or crash their process must not take the group down. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import {
  defineMachine,
  HandlerError,
  type ReadonlyState,
  Table,
} from "../../../../../mod.ts";
import {
  SCAN_TABLE,
  type StoredPage,
} from "../../../../../src/machines/define/browse.ts";
import { ALL } from "../../../../../src/machines/define/store/keys.ts";
import { addressOf } from "../../../../support/host/world.ts";
import {
  assertCode,
  hooksOf,
  Leader,
  limitTime,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { assertEachMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

const HOUR_MS = 3_600_000;

/** Each job reads a table 100 times, and calls `onStep` before each read. */
function jobs(onStep: (label: string, step: number) => void) {
  const initial = { rows: new Table<number, number>(), count: 0 };
  const scan = (state: ReadonlyState<typeof initial>, label: string) => {
    try {
      for (let step = 0; step < 100; step++) {
        onStep(label, step);
        state.rows.get(step);
      }
    } catch {
      // The call must fail with `tooSlow` even if we swallow or replace the error.
      if (label === "throws") throw new HandlerError("scanFailed");
    }
  };
  return defineMachine({
    state: initial,
    event: z.string(),
    commands: {
      start: {
        input: z.array(z.string()),
        run: (_, labels, ctx) => labels.map((it) => ctx.after(0, "work", it)),
      },
      cancel: { input: z.string(), run: (_, id, ctx) => ctx.cancel(id) },
      work: {
        input: z.string(),
        run(state, label, ctx) {
          state.count++;
          ctx.emit(label);
          scan(state, label);
        },
      },
    },
    queries: { scan, count: (state) => state.count },
  });
}

function listQuarantined({ machine }: Leader): string[] {
  return hooksOf(machine).problems().filter(({ code }) =>
    code === "timerQuarantined"
  )
    .map(({ message }) => message);
}

/** A group in which the job "bad" costs the leader its uncommitted effects. */
class Group {
  isFixed = false;
  #hasCrashed = false;
  readonly leader = new Leader(jobs((label) => {
    this.#hasCrashed ||= label === "bad" && !this.isFixed;
  }));

  drain(): { crashes: number; rounds: number } {
    const { leader } = this;
    let crashes = 0;
    for (let rounds = 0; rounds < 1_000; rounds++) {
      const { commands } = present(leader.machine.dueCommands(0));
      if (commands.length === 0) return { crashes, rounds };
      for (const command of commands) leader.execute(command);
      if (this.#hasCrashed) {
        crashes++;
        leader.failOver();
      } else leader.apply();
      this.#hasCrashed = false;
    }
    throw new Error("The timers never end");
  }
}

describe("a timer that takes its leader down", () => {
  it("is quarantined without its neighbours, and retried ever more rarely until it is fixed", () =>
    withWallClock((clock) => {
      const group = new Group();
      const { leader } = group;
      leader.call("start", ["a", "bad", "b"]);
      assertEquals([group.drain().crashes, leader.events], [4, ["a", "b"]]);
      const crashes = Array.from({ length: 14 }, () => {
        clock.now += HOUR_MS;
        return group.drain().crashes;
      });
      assertEquals(crashes.join(""), "10100010000000");
      assertEachMentions(listQuarantined(leader), ["work", "crashed"]);
      group.isFixed = true;
      clock.now += HOUR_MS;
      group.drain();
      assertEquals(
        [leader.events, listQuarantined(leader)],
        [["a", "b", "bad"], []],
      );
    }));

  it("counts a crash as a failure", () =>
    withWallClock((clock) => {
      const group = new Group();
      group.leader.call("start", ["bad"]);
      for (const failures of [3, 4]) {
        group.drain();
        const range = { table: "$timers", ...ALL, limit: 1 };
        const { rows } = group.leader.ask(SCAN_TABLE, range) as StoredPage;
        assertEquals(rows[0]?.status, {
          kind: "timer",
          state: "quarantined",
          failures,
        });
        clock.now += HOUR_MS;
      }
    }));

  it("gets one attempt when an operator retries it, even if its command is paused", () =>
    withWallClock(() => {
      const group = new Group();
      const { leader } = group;
      const ids = leader.call("start", ["bad", "bad", "bad", "a"]) as string[];
      group.drain();
      assertEquals(leader.events, []);
      for (const id of ids.slice(2)) {
        leader.call("$repair", { action: "retry", id });
      }
      assertEquals([group.drain().crashes, leader.events], [1, ["a"]]);
    }));

  it("does not starve the healthy timers of its command", () =>
    withWallClock((clock) => {
      const group = new Group();
      const { leader } = group;
      leader.call("start", ["bad", "bad", "bad", "a"]);
      group.drain();
      clock.now += HOUR_MS;
      group.drain();
      leader.call("start", ["b"]);
      group.drain();
      assertEquals(leader.events, ["a", "b"]);
    }));

  it("pauses its command for hours, not for as long as a clock was ahead", () =>
    withWallClock((clock) => {
      const group = new Group();
      const { leader } = group;
      clock.now += 9_000 * HOUR_MS;
      leader.call("start", ["bad", "bad", "bad", "a"]);
      group.drain();
      clock.now -= 9_000 * HOUR_MS;
      leader.call("start", ["b"]);
      assertEquals(group.drain().crashes, 0);
      assertEquals(listQuarantined(leader).length, 1);
      group.isFixed = true;
      clock.now += HOUR_MS;
      group.drain();
      assertEquals(leader.events.sort(), ["a", "b", "bad", "bad", "bad"]);
      assertEquals(leader.problems, []);
    }));

  it("leaves nothing behind when it is cancelled", () =>
    withWallClock(() => {
      const group = new Group();
      const { leader } = group;
      // The first timer adds the row of the clock.
      leader.call("cancel", (leader.call("start", ["a"]) as string[])[0]);
      const checksum = leader.machine.checksum();
      const [id] = leader.call("start", ["bad"]) as string[];
      group.drain();
      assertEquals(leader.call("cancel", id), true);
      assertEquals(leader.machine.checksum(), checksum);
    }));

  it("costs few failovers even if all timers of its command do the same", () =>
    withWallClock((clock) => {
      const group = new Group();
      group.leader.call("start", new Array(100).fill("bad"));
      assertEquals(group.drain().crashes, 8);
      assertEachMentions(listQuarantined(group.leader), ["100 in all"]);
      group.isFixed = true;
      clock.now += HOUR_MS;
      group.drain();
      assertEquals(group.leader.events.length, 100);
    }));
});

describe("healthy timers", () => {
  it("take one entry each, unless they were due at an election", () =>
    withWallClock(() => {
      const group = new Group();
      const { leader } = group;
      const labels = Array.from({ length: 600 }, (_, at) => `${at}`);
      leader.call("start", labels);
      leader.failOver();
      leader.call("start", ["new"]);
      assertEquals(group.drain().rounds, 20);
      assertEquals(leader.events, [...labels, "new"]);
      assertEquals(leader.log.length, 2 + 2 * labels.length + 1);
    }));

  it("survive any number of elections, and two interrupted attempts", () =>
    withWallClock(() => {
      const { leader } = new Group();
      leader.call("start", ["a"]);
      for (let count = 0; count < 10; count++) {
        leader.failOver();
        if (count < 2) leader.runDue();
      }
      leader.runAllDue();
      assertEquals(leader.events, ["a"]);
    }));
});

describe("the backstop on the wall clock", () => {
  it("fails only the slow command or query, even if it catches or replaces the error", () => {
    let spend = () => {};
    const newMachine = jobs((label) => label !== "fast" && spend());
    return withTrio(newMachine, async ({ follower, world }) => {
      spend = () => world.clock.skip(15);
      const { commands, queries } = follower;
      for (const label of ["returns", "throws"]) {
        const [slow, fast] = [commands.work(label), commands.work("fast")];
        assertCode(await world.error(slow), "tooSlow", "work", "Split");
        await world.value(fast);
        assertCode(await world.error(queries.scan(label)), "tooSlow", "scan");
      }
      assertEquals(await world.value(queries.count()), 2);
    });
  });

  it("ignores a pause of the process", () =>
    withWallClock((clock) => {
      const leader = new Leader(
        jobs((_, step) => clock.now += step === 50 ? 60_000 : 1),
      );
      limitTime(leader.machine);
      leader.call("work", "a");
      assertEquals(leader.events, ["a"]);
    }));

  it("quarantines slow timers without pausing the others of their command", () =>
    withWallClock((clock) => {
      const leader = new Leader(jobs((label) => {
        if (label === "slow") clock.now += 15;
      }));
      limitTime(leader.machine);
      leader.call("start", ["slow", "slow", "slow", "slow", "a"]);
      leader.runAllDue();
      assertEquals(leader.events, ["a"]);
      assertEachMentions(listQuarantined(leader), [
        "work",
        "4 in all",
        "700 ms",
      ]);
    }));
});

describe("a command that takes its leader down", () => {
  it("is not sent to a third leader", () => {
    let depose = () => {};
    const newMachine = jobs((label, step) =>
      label === "bad" && step === 0 && depose()
    );
    return withTrio(newMachine, async ({ follower, trio, world }) => {
      const terms = new Set<number>();
      const newest = () =>
        Math.max(...trio.members.map((it) => it.status().term));
      depose = () => {
        const term = newest();
        const leader = trio.members.find((it) =>
          it.status().term === term && it.status().role === "leader"
        );
        const address = addressOf(present(leader).id);
        terms.add(term);
        world.network.drop = ({ from, to }) =>
          newest() === term && (from === address || to === address);
      };
      const call = follower.commands.work("bad", { timeoutMs: 60_000 });
      assertCode(await world.error(call), "leadershipLost", "2 leaders");
      assert(terms.size <= 2);
      await world.value(follower.commands.work("good"));
      assertEquals(await world.value(follower.queries.count()), 1);
    });
  });
});
