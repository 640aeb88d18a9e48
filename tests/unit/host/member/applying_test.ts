import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { CommittedCommand } from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import type { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks, watch, withWorld } from "../../../support/host/world.ts";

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
        // After a slow slice, a timer ends the time in which only Raft runs.
        while (world.clock.fireNext(world.clock.now() + 5));
        world.clock.runScheduled();
        await microtasks();
      };
      for (let count = 0; count < 6; count++) await turn();
      const other = watch(quick.propose("quick"));
      for (let count = 0; count < 6; count++) await turn();
      assertEquals(other().type, "resolved");
      const done = all.filter((state) => state().type === "resolved").length;
      assert(done < 300, `${done} of 300 commands were applied already`);
      await world.until(
        "all commands are applied",
        () => all.every((state) => state().type === "resolved"),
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
      const types = [proposal, read, second].map((state) => state().type);
      assertEquals(types, ["resolved", "resolved", "pending"]);
      assertEquals(read(), { type: "resolved", value: ["a"] });
      machine.pass();
      await world.value(second);
    }));
});
