import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import { Leader } from "../../../../support/machines/define/support.ts";

const newFirst = defineMachine({
  state: { rows: new Table<number, { rank: number; text: string }>() },
  commands: {
    add: {
      input: z.int(),
      run({ rows }, count) {
        const { size } = rows;
        for (let id = size; id < size + count; id++) {
          rows.set(id, { rank: id, text: "" });
        }
      },
    },
  },
});

const ROW = z.object({ rank: z.int(), text: z.string() });
const newSecond = defineMachine({
  version: 2,
  state: {
    rows: new Table({
      key: z.int(),
      row: ROW,
      indexes: { byRank: { on: ["rank"], unique: true } },
    }),
  },
  migrations: {
    2: {
      rows: ({ rank, text }) => ({
        rank: rank + 100,
        text: text.padEnd(1_000),
      }),
    },
  },
  commands: {
    count: { run: ({ rows }) => [...rows.values()].length },
    undo: {
      input: z.int(),
      run({ rows }, id) {
        for (const [key, row] of rows.entries()) {
          if (key === id) Object.assign(row, { rank: id, text: "" });
        }
        return [...rows.index("byRank").keys()];
      },
    },
  },
  queries: {
    ranks: ({ rows }) =>
      [...rows.index("byRank").values()].map((it) => it.rank),
  },
});

// Unlike a member, `Leader` rewrites no rows until the test says so.
describe("a command during a migration", () => {
  it("reads more old rows than it could write", async () => {
    const leader = new Leader(newFirst);
    for (let i = 0; i < 9; i++) leader.call("add", 1_000);
    await leader.restart(newSecond);
    assertEquals(leader.call("count"), 9_000);
  });

  it("stores and indexes an edit, even one that restores the old bytes", async () => {
    const leader = new Leader(newFirst);
    leader.call("add", 3);
    await leader.restart(newSecond);
    assertEquals(leader.call("undo", 2), [2, 0, 1]);
    assertEquals(leader.ask("ranks"), [2, 100, 101]);
    leader.runAllDue();
    assertEquals(leader.ask("ranks"), [2, 100, 101]);
  });
});
