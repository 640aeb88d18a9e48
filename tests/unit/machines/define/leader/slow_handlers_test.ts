/** A burst of slow requests must not starve the leader's other work. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { MAX_BATCH_CALLS } from "../../../../../src/codec/batch.ts";
import * as z from "zod";
import { defineMachine, type GroupOf } from "../../../../../mod.ts";
import { memberAt, type World } from "../../../../support/host/world.ts";
import { withTrio } from "../../../../support/machines/define/support.ts";

const COUNT = 40;
const HANDLER_MS = 6;

/** Runs a test with a machine whose command `work` takes time. */
function withSlowTrio(
  test: (
    scene: Record<"leader" | "follower", Member> & {
      world: World;
      runs: Runs;
    },
  ) => Promise<void>,
): Promise<void> {
  const runs = new Runs();
  return withTrio(slowMachine(runs), async ({ trio, ...scene }) => {
    runs.world = scene.world;
    await test({ ...scene, runs });
    await trio.assertEqualStates();
  });
}

/** Counts how many handlers run before the event loop gets control again. */
class Runs {
  world: World | undefined;
  longest = 0;
  #onNext: (() => void) | undefined;
  #current = 0;

  /** Starts a call from within the next handler. */
  inNext<T>(call: () => Promise<T>): Promise<T> {
    return new Promise((resolve) => this.#onNext = () => resolve(call()));
  }

  add(): void {
    if (this.#current === 0) queueMicrotask(() => this.#current = 0);
    this.longest = Math.max(this.longest, ++this.#current);
    this.world?.clock.skip(HANDLER_MS);
    this.#onNext?.();
    this.#onNext = undefined;
  }
}

function slowMachine(runs: Runs) {
  return defineMachine({
    state: { count: 0 },
    commands: {
      work: {
        run(state, _, { id }) {
          runs.add();
          return { count: ++state.count, id };
        },
      },
      start: {
        input: z.int(),
        run(_, count, ctx) {
          while (count-- > 0) ctx.after(0, "work");
        },
      },
    },
    queries: { count: (state) => state.count },
  });
}

type Member = GroupOf<ReturnType<typeof slowMachine>>;

/** Returns the count of each call, and asserts that its id fits its entry. */
function workOn(member: Member, count = COUNT): Promise<number[]> {
  return Promise.all(Array.from({ length: count }, async () => {
    const { index, result } = await member.propose({ name: "work" });
    const { count, id } = Object(result.value);
    assertEquals(id, index * MAX_BATCH_CALLS);
    return count;
  }));
}

function upTo(count: number): number[] {
  return Array.from({ length: count }, (_, at) => at + 1);
}

describe("a leader with slow handlers", () => {
  for (const role of ["leader", "follower"] as const) {
    it(`yields between calls on the ${role}, and keeps their order`, () =>
      withSlowTrio(async ({ runs, world, [role]: member }) => {
        assertEquals(await world.value(workOn(member)), upTo(COUNT));
        assertEquals(runs.longest, 2);
      }));
  }

  it("yields between timers that are due together", () =>
    withSlowTrio(async ({ leader, runs, world }) => {
      await world.value(leader.commands.start(COUNT));
      await world.settle();
      assertEquals(await world.value(leader.queries.count()), COUNT);
      assertEquals(runs.longest, 2);
    }));

  it("fires timers in order although their backlog outlasts the timeout", () => {
    const fired: number[] = [];
    let skip = () => {};
    const newMachine = defineMachine({
      state: {},
      commands: {
        work: {
          input: z.int(),
          run(_, number) {
            fired.push(number);
            skip();
          },
        },
        start: {
          run(_, __, ctx) {
            for (const number of upTo(200)) {
              ctx.after(20 * number, "work", number);
            }
          },
        },
      },
    });
    return withTrio(newMachine, async ({ leader, world }) => {
      skip = () => world.clock.skip(100);
      await world.value(leader.commands.start());
      await world.advance(30_000);
      assertEquals(fired, upTo(200));
    });
  });

  it("runs its own calls between two forwarded messages", () =>
    withSlowTrio(async ({ follower, leader, runs, world }) => {
      const own = runs.inNext(() => workOn(leader, 1));
      const batch = Array.from(
        { length: 9 },
        () => ({ name: "work" } as const),
      );
      const first = follower.proposeAll(batch);
      world.clock.runScheduled();
      await world.value(Promise.all([first, follower.proposeAll(batch)]));
      assertEquals(await world.value(own), [10]);
    }));

  it("re-executes forwarded calls whose log index was taken by a membership change", () =>
    withSlowTrio(async ({ follower, leader, runs, world }) => {
      const change = runs.inNext(() =>
        leader.changeMembership({ add: [{ ...memberAt(4), role: "learner" }] })
      );
      assertEquals(await world.value(workOn(follower)), upTo(COUNT));
      await world.value(change);
    }));
});
