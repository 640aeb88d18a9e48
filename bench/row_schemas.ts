/**
 * Measures what a row schema adds to a write. Only the leader validates, so this
 * runs one machine without a log or a network, whose noise would hide the cost.
 *
 * @module
 */
import { defineMachine, Table } from "@balsa/raft";
import * as z from "zod";
import { internalsOf } from "../src/contracts/machine_internals.ts";
import type { Context } from "./servers.ts";
import { spread, type Table as Figures } from "./stats.ts";

const ITEM = z.object({
  name: z.string(),
  count: z.int(),
  isPaid: z.boolean(),
});
const item = { name: "Ada", count: 2, isPaid: true };

const SAMPLES: readonly [name: string, schema: z.ZodType, row: unknown][] = [
  ["a string", z.string(), "b".repeat(64)],
  ["3 properties", ITEM, item],
  ["20 such objects", z.array(ITEM), Array(20).fill(item)],
];

export function measureRowSchemas(
  { isQuick, rounds }: Pick<Context, "isQuick" | "rounds">,
): Figures {
  const count = isQuick ? 500 : 50_000;
  const rows = SAMPLES.map(([name, schema, row]) => {
    // The first round is the warm-up.
    const [, ...times] = Array.from({ length: 1 + rounds }, () => ({
      plain: timeWrite(new Table(), row, count),
      checked: timeWrite(new Table({ key: z.int(), row: schema }), row, count),
    }));
    return [
      name,
      spread(times.map(({ plain }) => plain)),
      spread(times.map(({ checked }) => checked)),
    ];
  });
  const head = ["row", "us without schemas", "us with Zod"];
  return { title: "Row schemas", head, rows };
}

/** Returns the mean time to execute and apply a command, in microseconds. */
function timeWrite(rows: Table<number>, row: unknown, count: number): number {
  const machine = defineMachine({
    state: { rows },
    commands: {
      put: { input: z.int(), run: ({ rows }, key) => rows.set(key, row) },
    },
  })();
  const fork = internalsOf(machine).fork?.();
  const startedAt = performance.now();
  for (let index = 1; index <= count; index++) {
    const call = { name: "put", input: index % 1_000 } as const;
    const effect = fork?.execute(call, { index, term: 1, maxBytes: 1 << 20 });
    machine.apply([{ index, term: 1, command: effect as never }]);
  }
  return (performance.now() - startedAt) * 1_000 / count;
}
