/**
 * Decides which writes a full store refuses.
 *
 * Only the application's own data counts here: rows, fields and the commands of
 * timers. The library's records of keys, retries and migrations have limits of
 * their own, and must neither block a delete nor offset an insert.
 *
 * @module
 */
import { decodeCbor, encodeCborBriefly } from "../../codec/cbor.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { RecordTree } from "../tree/record_tree.ts";
import { measureRecord } from "../tree/records.ts";
import { isInternal, type Tables, type Write } from "./store.ts";
import { type Timer, TIMERS } from "./timers.ts";

/** Returns how many bytes more the writes of one transaction add than remove. */
export function measureGrowth(store: Tables, writes: readonly Write[]): number {
  /** Ranges may overlap each other, and the rows that are written after them. */
  const trimmed = new Map<string, RecordTree | undefined>();
  let growth = 0;
  for (const write of writes) {
    const [table, key, to, value] = write;
    if (typeof to === "string") {
      const tree = trimmed.get(table) ?? store.tree(table)?.fork();
      trimmed.set(table, tree);
      growth -= tree?.measureRange(key, to) ?? 0;
      tree?.deleteRange(key, to);
      continue;
    }
    const old = trimmed.has(table)
      ? trimmed.get(table)?.get(key)
      : store.get(table, key);
    growth += weigh(table, key, value) - weigh(table, key, old?.value);
  }
  return growth;
}

function weigh(table: string, key: string, value?: Uint8Array): number {
  if (value === undefined) return 0;
  if (table === TIMERS) {
    // Without its id and its failures, a timer that restarts itself keeps its size.
    const [name, input] = decodeCbor(value) as Timer;
    return measureRecord("", encodeCborBriefly([name, input], Infinity));
  }
  return isInternal(table) ? 0 : measureRecord(key, value);
}

export function storeFull(name: string): RaftError {
  return new RaftError(
    "storeFull",
    `Cannot commit ${name}: it would grow the state, which has reached its quota (limits.maxStateBytes)`,
  );
}
