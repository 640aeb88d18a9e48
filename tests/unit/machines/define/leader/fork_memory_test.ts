import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { defineMachine, Table } from "../../../../../mod.ts";
import { parseEffect } from "../../../../../src/machines/define/calls.ts";
import { collectGarbage } from "../../../../support/garbage.ts";
import {
  accepting,
  hooksOf,
} from "../../../../support/machines/define/support.ts";

const newMachine = defineMachine({
  state: { rows: new Table<number, string>() },
  commands: {
    save: {
      input: accepting<number>(),
      run: ({ rows }, length) => rows.set(0, "x".repeat(length)),
    },
  },
});

describe("the fork of a leader", () => {
  for (
    const [name, lag, length] of [
      ["idle", 0, 2_000],
      ["never idle", 1, 100_000],
    ] as const
  ) {
    it(`frees overwritten rows if it is ${name}`, async () => {
      const machine = newMachine();
      const fork = hooksOf(machine).fork();
      const pending: { command: unknown; index: number; term: number }[] = [];
      const save = (index: number) => {
        const place = { index, term: 1, maxBytes: 1 << 20 };
        const command = fork.execute(
          { name: "save", input: length + index },
          place,
        );
        pending.push({ command, index, term: 1 });
        machine.apply(pending.splice(0, pending.length - lag) as never);
        const write = parseEffect(command).writes.at(-1);
        assert(write?.type === "put");
        return new WeakRef(write.value);
      };
      const values = Array.from({ length: 60 }, (_, at) => save(at + 1));
      // A `WeakRef` keeps its target until the current task ends.
      await new Promise((resolve) => setTimeout(resolve));
      collectGarbage();
      assertEquals(
        values.slice(5, 40).filter((value) => value.deref()).length,
        0,
      );
      save(61);
    });
  }
});
