/**
 * Checks the running count of a machine's memory.
 *
 * @module
 */
import type { TableMachine } from "../../../../src/machines/define/machine.ts";
import { measureRetries } from "../../../../src/machines/define/timers/timer_table.ts";
import { measureRecord } from "../../../../src/machines/tree/records.ts";

/** Measures every row again, and adds the indexes and the room for retries. O(rows). */
export function recountBytes({ store }: TableMachine): number {
  return store.names.flatMap((name) => [...store.tree(name)?.from("") ?? []])
    .reduce(
      (sum, [key, { value }]) => sum + measureRecord(key, value),
      store.indexBytes + measureRetries(store),
    );
}
