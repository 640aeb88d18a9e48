/** Rows with an index signature can be indexed, in the types and at run time. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as z from "zod";
import { defineMachine, field, Table } from "../../../../../mod.ts";
import { Leader } from "../../../../support/machines/define/support.ts";

const key = z.int();
const LOOSE = z.looseObject({
  topic: z.string(),
  rank: z.int().optional(),
  tags: z.array(z.string()).optional(),
});
const byRank = { on: ["rank"] } as const;

const newBoard = defineMachine({
  state: {
    loose: new Table({
      key,
      row: LOOSE,
      indexes: { byTopic: { on: ["topic", "rank"] } },
    }),
    rest: new Table({
      key,
      row: z.object({ id: z.int() }).catchall(z.int()),
      indexes: { byRank },
    }),
    record: new Table({
      key,
      row: z.record(z.string(), z.int()),
      indexes: { byRank },
    }),
    mixed: new Table({
      key,
      row: z.union([z.object({ rank: z.int() }), z.looseObject({})]),
      indexes: { byRank },
    }),
    pinned: field(LOOSE, { topic: "a", color: "red" }),
  },
  commands: {
    fill: {
      run({ loose, record, rest }) {
        loose.set(1, { topic: "a", rank: 2, color: "red" });
        rest.set(1, { id: 1, rank: 2 });
        record.set(1, { rank: 2 });
      },
    },
  },
  queries: {
    find: ({ loose, pinned, record, rest }) => [
      loose.index("byTopic").get(pinned.topic, 2)?.color,
      loose.index("byTopic").count({ prefix: ["a"], from: ["a", 2] }),
      rest.index("byRank").get(2)?.id,
      record.index("byRank").count({ to: [3] }),
    ],
    // @ts-expect-error A topic is a string.
    loose: ({ loose }) => loose.index("byTopic").count({ prefix: [1] }),
    // @ts-expect-error A rank is a number.
    rest: ({ rest }) => rest.index("byRank").count({ to: ["3"] }),
    // @ts-expect-error A rank is a number.
    record: ({ record }) => record.index("byRank").count({ to: ["3"] }),
    mixed: ({ mixed }) => mixed.index("byRank").count({ to: ["high"] }),
  },
});

describe("An index on rows with an index signature", () => {
  it("finds rows by their values, prefixes and bounds", () => {
    const leader = new Leader(newBoard);
    leader.call("fill");
    assert.deepEqual(leader.ask("find"), ["red", 1, 1, 1]);
  });

  it("refuses a bound only if no row can have its type", () => {
    const leader = new Leader(newBoard);
    for (const name of ["loose", "rest", "record"]) {
      assert.throws(() => leader.ask(name), /wrong type/);
    }
    assert.equal(leader.ask("mixed"), 0);
  });
});

export function mustNotCompile(): void {
  // @ts-expect-error An array cannot be indexed.
  new Table({ key, row: LOOSE, indexes: { by: { on: ["tags"] } } });
  // @ts-expect-error The name may be misspelled, and its type is unknown.
  new Table({ key, row: LOOSE, indexes: { by: { on: ["topik"] } } });
}
