/**
 * Decides which writes a full store refuses.
 *
 * New work is refused at the quota. Work that was already accepted often has to
 * grow before it can be deleted, so updates, task results and timers may use a
 * *reserve* beyond the quota. Each of these *stages* may use more of the
 * reserve than the previous one, so that an earlier stage cannot block a later
 * one.
 *
 * Only the application's own data counts here: rows, fields and the commands of
 * timers. The library's records of keys, retries and migrations have limits of
 * their own, and must neither block a delete nor offset an insert.
 *
 * @module
 */
import { decodeCbor, encodeCborBorrowed } from "../../../codec/cbor.ts";
import { RaftError } from "../../../contracts/errors.ts";
import {
  type Quota,
  type QuotaOwner,
  RESERVE,
} from "../../../contracts/machine_internals.ts";
import type { RecordTree } from "../../tree/record_tree.ts";
import { measureRecord } from "../../tree/records.ts";
import { measureKeys } from "../idempotency.ts";
import type { StoreRow } from "../store/records.ts";
import { FIELDS, isInternal, type Tables } from "../store/store.ts";
import type { Write } from "../store/writes.ts";
import { decodeTimer, RETRY_BYTES, TIMERS } from "../timers/timer_table.ts";

/** The part of the reserve that each stage may use. */
const STAGES = { new: 0, update: 0.4, result: 0.6, timer: 1 };
export type GrowthStage = keyof typeof STAGES;

/** Returns the size of the store at which a stage may no longer grow it. */
export function findLimit(
  store: Tables,
  quota: Quota,
  stage: GrowthStage,
): number {
  if (stage === "new") return quota(1);
  // A full store still accepts idempotency keys, which must not use up the reserve.
  return quota(1 + RESERVE * STAGES[stage]) + measureKeys(store);
}

/**
 * Returns the net bytes and rows that the writes of one transaction add, and
 * the stage that applies if a caller made them. A command is new work if it
 * adds more rows than it deletes, or adds timers without changing a row.
 *
 * @param convert Returns the bytes to count as the old value of a replaced row.
 */
export function measureGrowth(
  store: Tables,
  writes: readonly Write[],
  convert = (_table: string, _key: string, row: StoreRow): Uint8Array =>
    row.value,
): { bytes: number; rows: number; stage: GrowthStage } {
  /**
   * The tables after the range deletions so far. Ranges may overlap each other
   * and later writes, and no row may be subtracted twice.
   */
  const trimmed = new Map<string, RecordTree>();
  let bytes = 0;
  let rows = 0;
  let timers = 0;
  let changesRow = false;
  for (const write of writes) {
    const { table, type } = write;
    if (type === "rename") continue;
    let added: number;
    if (type === "deleteRange") {
      const { from, to } = write;
      const tree = trimmed.get(table) ?? store.tree(table)?.fork();
      if (tree === undefined) continue;
      trimmed.set(table, tree);
      bytes -= tree.measureRange(from, to);
      added = tree.rank(from) - tree.rank(to);
      tree.deleteRange(from, to);
    } else {
      const { key } = write;
      const value = type === "put" ? write.value : undefined;
      const old = trimmed.has(table)
        ? trimmed.get(table)?.get(key)
        : store.get(table, key);
      const before = old && value ? convert(table, key, old) : old?.value;
      bytes += weigh(table, key, value) - weigh(table, key, before);
      added = Number(value !== undefined) - Number(old !== undefined);
    }
    if (table === TIMERS) timers += added;
    if (table === FIELDS || isInternal(table)) continue;
    rows += added;
    changesRow ||= added < 0 || added === 0 && type === "put";
  }
  const isNew = rows > 0 || timers > 0 && !changesRow;
  return { bytes, rows, stage: isNew ? "new" : "update" };
}

function weigh(table: string, key: string, value?: Uint8Array): number {
  if (value === undefined) return 0;
  if (table === TIMERS) {
    // Ignore the id and the failures, so that a timer that restarts itself does
    // not count as growth.
    const { name, input } = decodeTimer(decodeCbor(value));
    const bytes = encodeCborBorrowed([name, input], Infinity);
    return RETRY_BYTES + measureRecord("", bytes);
  }
  return isInternal(table) ? 0 : measureRecord(key, value);
}

export function storeFull(name: string, owner: QuotaOwner): RaftError {
  return new RaftError(
    "storeFull",
    `Cannot commit ${name}: it would grow the state, and the ${owner}'s quota is used up (limits.maxStateBytes)`,
  );
}
