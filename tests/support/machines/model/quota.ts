/** Predicts from the office's documents whether a release fits in the quota. */
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import { listRow } from "../../../../src/machines/define/store/indexes.ts";
import { encodeKey } from "../../../../src/machines/define/store/keys.ts";
import {
  measureKeyOnly,
  measureRecord,
} from "../../../../src/machines/tree/records.ts";
import { QUOTA } from "./deployment.ts";
import { indexesOf, migrateEntry, type NewOffice } from "./office_machine.ts";
import type { Entry } from "./ranges.ts";

/** What a release may add to a full state, and up to which size. */
const ALLOWANCE = 1_024;
const END_OF_RESERVE = 1.25 * QUOTA;
/** The model does not measure the new field, or the index of the timers. */
const MARGIN = 100;

/** The size of the state, as a member that runs `release` reports it. */
export interface Reading {
  readonly bytes: number;
  readonly release: NewOffice;
}

export interface Prediction {
  /** `undefined` if the release is so close to a limit that either is right. */
  readonly fits: boolean | undefined;
  readonly growth: number;
  /** The sizes during and after the rewrite. */
  readonly peak: number;
  readonly final: number;
}

/**
 * @param readings Tasks go on during a check, so it sees a size between these.
 * @param isPaused True if an earlier rewrite has an unknown part left to do.
 */
export function predictFit(
  docs: readonly Entry[],
  [current, next]: readonly [NewOffice, NewOffice],
  readings: readonly Reading[],
  isPaused: boolean,
): Prediction {
  const docsOf = ({ version }: NewOffice) =>
    version > current.version ? docs.map(migrateEntry) : docs;
  const indexBytes = (it: NewOffice) => measureIndexes(docsOf(it), it);
  let [total, highest] = [0, 0];
  for (const entry of next.version > current.version ? docs : []) {
    total += measureRow(migrateEntry(entry)) - measureRow(entry);
    highest = Math.max(highest, total);
  }
  const indexed = indexBytes(next);
  const fieldBytes = next.has("field") && !current.has("field") ? MARGIN : 0;
  const indexGrowth = indexed - indexBytes(current);
  const growth = Math.max(0, indexGrowth) + highest;
  const most = Math.max(0, indexGrowth + fieldBytes) + highest;
  const peaks = readings
    .map((it) => it.bytes - indexBytes(it.release) + indexed + highest);
  const [low, high] = [Math.min(...peaks), Math.max(...peaks)];
  const fits = most === 0 || !isPaused && high + MARGIN < QUOTA ||
    most <= ALLOWANCE && high + MARGIN < END_OF_RESERVE;
  // Idempotency keys do not count toward the reserve, so its end is only a minimum.
  const overflows = growth > ALLOWANCE && low - MARGIN >= QUOTA;
  return {
    fits: fits || (overflows ? false : undefined),
    growth: most,
    peak: high,
    final: high - highest + total,
  };
}

function measureRow([key, doc]: Entry): number {
  return measureRecord(encodeKey(key), encodeCbor(doc));
}

function measureIndexes(docs: readonly Entry[], { has }: NewOffice): number {
  const indexes = indexesOf(has);
  let bytes = 0;
  for (const [id, doc] of docs) {
    const key = encodeKey(id);
    for (const values of listRow(indexes, key, doc)) {
      bytes += measureKeyOnly(values + key);
    }
  }
  return bytes;
}
