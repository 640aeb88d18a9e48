import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertStrictEquals,
  assertStringIncludes,
} from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome, fulfilled } from "../../../support/host/outcomes.ts";
import {
  collectEvents,
  watch,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";

/** A machine that calls a given function instead of applying commands. */
class Failing extends Journal {
  readonly #fail: () => Promise<number[]>;

  constructor(fail: () => Promise<number[]>) {
    super();
    this.#fail = fail;
  }

  override apply(): Promise<number[]> {
    return this.#fail();
  }
}

describe("a machine that throws", () => {
  it("stops only its own member, with machineFailed (H125)", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Journal(), { group: 1 });
      const other = await world.member(1, new Journal(), { group: 2 });
      await world.leader([member]);
      await world.leader([other]);
      const states = ["a", "throw", "b"].map((line) =>
        watch(member.propose(line))
      );
      await world.settle();
      assertEquals(member.status().stopped?.code, "machineFailed");
      assertEquals(member.pendingCount, 0);
      for (const state of states) {
        const known = state();
        assert(known.type === "rejected");
        assertEquals(codeAndOutcome(known.error)[0], "machineFailed");
      }
      assertEquals((await world.value(other.propose("on"))).result, 1);
      const told = world.place(1).events.filter(({ type }) =>
        type === "stopped"
      );
      assertEquals(told.length, 1);
    }));

  it("causes errors, a status and an event that name the failed entry, even if apply() is asynchronous", async () => {
    const thrown = new Error("the machine broke");
    const machines = [
      new Failing(() => {
        throw thrown;
      }),
      new Failing(() => Promise.reject(thrown)),
    ];
    for (const machine of machines) {
      await withWorld(1, async (world) => {
        const member = await world.member(1, machine);
        await world.leader([member]);
        const { ended, events } = collectEvents(member);
        const index = member.status().lastIndex + 1;
        const errors = [
          await world.error(member.propose("a")),
          await world.error(member.propose("b")),
        ];
        await ended;
        for (const error of errors) {
          assertInstanceOf(error, RaftError);
          assertEquals([error.code, error.index], ["machineFailed", index]);
          assertStrictEquals(error.cause, thrown);
        }
        const reason = member.status().stopped;
        assertEquals(reason, {
          code: "machineFailed",
          message: `Cannot apply entry ${index}: the machine broke`,
          cause: thrown,
          index,
        });
        assertStrictEquals(reason?.cause, thrown);
        assertEquals(events.at(-1), { type: "stopped", reason });
        const told = world.place(1).events.at(-1);
        assertEquals(told, { type: "stopped", group: 1, id: 1, reason });
      });
    }
  });

  it("causes an error that names all entries of the failed apply() call", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const { lastIndex } = member.status();
      const batch = fulfilled(member.proposeAll(["a", "throw", "b"]));
      const error = await world.error(batch);
      assertInstanceOf(error, RaftError);
      assertEquals(error.index, lastIndex + 1);
      assertStringIncludes(
        error.message,
        `Cannot apply entries ${lastIndex + 1} to ${lastIndex + 3}: `,
      );
    }));

  it("fails again after a restart, because the log is the same", () =>
    withGroup(1, async ({ world, leader: member }) => {
      await world.error(member.propose("throw"));
      const again = await world.restart(1);
      await world.until(
        "the member stopped",
        () => again.status().stopped !== null,
      );
      assertEquals(again.status().stopped?.code, "machineFailed");
    }));
});
