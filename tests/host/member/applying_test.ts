import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Entry } from "../../../src/core/types.ts";
import { Applier } from "../../../src/host/context/applier.ts";
import type { CommittedCommand } from "../../../src/contracts/state_machine.ts";
import { Journal } from "../support/machines.ts";
import { ManualClock } from "../support/manual_clock.ts";
import { microtasks, watch, withWorld } from "../support/world.ts";

function entries(count: number): Entry[] {
  return Array.from({ length: count }, (_, position) => ({
    type: "noop",
    term: 1,
    index: position + 1,
  }));
}

/** Applies one slice, if there is any. */
function step(applier: Applier<null>): void {
  if (applier.hasWork) applier.apply(applier.nextSlice(false));
}

describe("Applier", () => {
  /** @param costOf Returns how long a slice of this length takes, in ms. */
  function applier(costOf: (length: number) => number, canFork = false) {
    const clock = new ManualClock();
    /** The indexes of the applied entries. */
    const applied: number[] = [];
    /** The lengths of the slices. */
    const slices: number[] = [];
    const made = new Applier<null>({
      canFork,
      apply: (slice) => {
        applied.push(...slice.map(({ index }) => index));
        slices.push(slice.length);
        clock.skip(costOf(slice.length));
        return slice.map(() => ({ type: "none" }));
      },
    }, clock);
    return { applier: made, applied, slices };
  }

  it("halves the number of entries per slice for a slow machine, down to one (H110)", () => {
    const { applier: slow, slices } = applier((length) => 100 * length);
    slow.push(entries(200));
    while (slow.hasWork) step(slow);
    assertEquals(slices.slice(0, 8), [64, 32, 16, 8, 4, 2, 1, 1]);
  });

  it("doubles the number of entries per slice for a fast machine, up to a limit", () => {
    const { applier: quick, slices } = applier(() => 0);
    quick.push(entries(5_000));
    while (quick.hasWork) step(quick);
    const full = Array.from({ length: 18 }, () => 256);
    assertEquals(slices, [64, 128, ...full, 200]);
  });

  it("begins with a small slice after a pause, because the new commands may have large results", () => {
    const { applier: quick, slices } = applier(() => 0);
    quick.push(entries(1_000));
    while (quick.hasWork) step(quick);
    slices.length = 0;
    quick.push(entries(400));
    while (quick.hasWork) step(quick);
    assertEquals(slices, [64, 128, 208]);
  });

  it("applies large effects in small slices, but at least one at a time", () => {
    const { applier: made, slices } = applier(() => 0, true);
    made.push([50, 50, 50, 50, 500, 500, 1, 1].map((kib, at) => ({
      type: "command",
      index: at + 1,
      term: 1,
      data: new Uint8Array(kib << 10),
    })));
    while (made.hasWork) step(made);
    assertEquals(slices, [3, 2, 1, 2]);
  });

  it("applies every entry once and in order, for all batch and slice sizes", () => {
    const { applier: made, applied } = applier((length) => length % 3);
    const all = entries(1_000);
    let from = 0;
    for (let size = 0; from < all.length; size = (size + 1) % 97) {
      made.push(all.slice(from, from + size));
      from += size;
      step(made);
    }
    while (made.hasWork) step(made);
    assertEquals(applied, all.map(({ index }) => index));
  });
});

/** A journal that needs 20 ms for each command. */
class Slow extends Journal {
  readonly #clock: ManualClock;

  constructor(clock: ManualClock) {
    super();
    this.#clock = clock;
  }

  override apply(commands: readonly CommittedCommand<string>[]): number[] {
    this.#clock.skip(20 * commands.length);
    return commands.map(({ command }) => this.lines.push(command));
  }
}

describe("a slow synchronous machine", () => {
  it("lets other groups run between two slices of its entries (H110)", () =>
    withWorld(1, async (world) => {
      const slow = await world.member(1, new Slow(world.clock), { group: 1 });
      const quick = await world.member(1, new Journal(), { group: 2 });
      await world.leader([quick]);
      await world.until(
        "the slow group has a leader",
        () => slow.status().role === "leader",
      );
      const all = Array.from(
        { length: 300 },
        (_, number) => watch(slow.propose(`${number}`)),
      );
      const turn = async () => {
        world.clock.runScheduled();
        await microtasks();
      };
      for (let count = 0; count < 6; count++) await turn();
      const other = watch(quick.propose("quick"));
      for (let count = 0; count < 6; count++) await turn();
      assertEquals(other().type, "resolved");
      const done = all.filter((fate) => fate().type === "resolved").length;
      assert(done < 300, `${done} of 300 commands were applied already`);
      await world.until(
        "all commands are applied",
        () => all.every((fate) => fate().type === "resolved"),
      );
    }));

  it("answers a read only after all previously committed commands are applied (H101)", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Slow(world.clock));
      await world.leader([member]);
      const all = Array.from(
        { length: 300 },
        (_, number) => watch(member.propose(`${number}`)),
      );
      while (member.status().commitIndex < 301) {
        world.clock.runScheduled();
        await microtasks();
      }
      assert(member.status().appliedIndex < 301);
      const read = watch(member.read(null));
      const value = await world.value(read);
      assertEquals(value.length, 300);
      assertEquals(all.every((one) => one().type === "resolved"), true);
    }));
});

describe("an asynchronous machine", () => {
  it("answers a read before it applies entries that the read does not need", () =>
    withWorld(1, async (world) => {
      const { member, machine, proposal } = await world.busyMember();
      const read = watch(member.read(null));
      await world.settle();
      const second = watch(member.propose("b"));
      await world.settle();
      machine.pass();
      await world.settle();
      const types = [proposal, read, second].map((fate) => fate().type);
      assertEquals(types, ["resolved", "resolved", "pending"]);
      assertEquals(read(), { type: "resolved", value: ["a"] });
      machine.pass();
      await world.value(second);
    }));
});
