import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod/mini";
import { defineMachine, Table } from "../../../../mod.ts";
import {
  LIST_TABLES,
  type TableSize,
} from "../../../../src/machines/define/browse.ts";
import { hooksOf, Leader } from "../../../support/machines/define/support.ts";

it("The list of tables accounts for all growth of the state", () => {
  const leader = new Leader(defineMachine({
    state: {
      note: "",
      users: new Table({
        key: z.int(),
        row: z.object({ name: z.string() }),
        indexes: { byName: { on: ["name"] } },
      }),
    },
    tasks: { send: {} },
    commands: {
      idle: { run() {} },
      add: { run: ({ users }) => void users.set(users.size, { name: "ada" }) },
      note: { run: (state) => state.note = "x".repeat(100) },
      start: { run: (_, __, ctx) => ctx.after(1_000, "send") },
    },
  }));
  leader.call("add");
  const { stateBytes } = hooksOf(leader.machine);
  const calls = {
    users: { name: "add" },
    $fields: { name: "note" },
    $timers: { name: "start" },
    $keys: { name: "idle", caller: "ada", idempotencyKey: "k" },
  };
  for (const [table, call] of Object.entries(calls)) {
    const measure = () =>
      (leader.ask(LIST_TABLES) as TableSize[]).find(({ name }) =>
        name === table
      )?.bytes ?? 0;
    const [own, total] = [measure(), stateBytes()];
    leader.execute(call);
    leader.apply();
    assert(measure() > own, table);
    assertEquals(measure() - own, stateBytes() - total, table);
  }
});
