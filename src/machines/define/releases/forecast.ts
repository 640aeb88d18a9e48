/**
 * Predicts how a release changes the size of the state.
 *
 * @module
 */
import { decodeOwnCbor, encodeCborBorrowed } from "../../../codec/cbor.ts";
import { measureKeyOnly, measureRecord } from "../../tree/records.ts";
import { Rows } from "../state/transaction.ts";
import { type Index, listRow } from "../store/indexes.ts";
import type { RowId, StoreRow } from "../store/records.ts";
import { isInternal, META, type Store } from "../store/store.ts";
import type { Release } from "./release.ts";
import { readCurrentIndexes } from "./release_record.ts";
import { nameAfterUpgrade } from "./row_check.ts";

/**
 * Returns the size of the rows and indexes. `META` is left out because it holds
 * the release record, which would make almost every release count as growth.
 */
export function measureData(store: Store): number {
  return store.bytes + store.indexBytes - store.bytesOf(META);
}

/** A running total, and the highest value that it has reached. */
class PeakCounter {
  total = 0;
  peak = 0;

  add(bytes: number): void {
    this.total += bytes;
    this.peak = Math.max(this.peak, this.total);
  }
}

/**
 * Adds up the growth of the rows and indexes during one scan. Rows must be
 * added in the order of the rewrite, or the peak would be wrong. The trial
 * upgrade measures all other growth, such as that of fields.
 */
export class Forecast {
  /**
   * The bytes that the rewrite will add to the rows. The new indexes are not
   * included, because the store has already built them.
   */
  readonly rewrite = new PeakCounter();
  /**
   * Like `rewrite`, but without the growth from migrations that the current
   * release has already begun. That growth must not block a release with a fix.
   */
  readonly ownRewrite = new PeakCounter();
  /** Additional bytes of indexes, compared with the current release. */
  indexGrowth = 0;
  /** How the current release sees each table whose size may change. */
  readonly #before = new Map<
    string,
    { rows: Rows; indexes: Pick<Index, "on">[] }
  >();

  constructor(store: Store, release: Release) {
    const { stored: version, oldest } = store.versions;
    const { migrations } = release;
    const describe = (indexes: readonly Pick<Index, "on">[] = []) =>
      JSON.stringify(indexes.map(({ on }) => on));
    for (const name of store.names.filter((name) => !isInternal(name))) {
      const table = nameAfterUpgrade(release, version, name) ?? "";
      const indexes = readCurrentIndexes(store, name);
      const own = store.indexes(name);
      const mayChange = describe(indexes) !== describe(own?.indexing.indexes) ||
        migrations.get(table)?.some((migration) => migration.version > oldest);
      if (!mayChange) continue;
      const rows = new Rows(table, store, { migrations, version });
      this.#before.set(name, { rows, indexes });
      this.indexGrowth += own?.bytes ?? 0;
    }
  }

  needs(table: string): boolean {
    return this.#before.has(table);
  }

  /** @param newBytes The size of the record after its migrations, if it has any. */
  add({ table, key }: RowId, row: StoreRow, newBytes: number | void): void {
    const before = this.#before.get(table);
    if (before === undefined) return;
    const { indexes, rows } = before;
    let oldBytes = measureRecord(key, row.value);
    const bytes = newBytes ?? oldBytes;
    this.rewrite.add(bytes - oldBytes);
    const begun = rows.pendingMigrations(row);
    let old = begun.length + indexes.length > 0 && decodeOwnCbor(row.value);
    if (begun.length > 0) {
      old = rows.migrate(key, old, begun);
      oldBytes = measureRecord(key, encodeCborBorrowed(old, Infinity));
    }
    this.ownRewrite.add(bytes - oldBytes);
    for (const values of listRow(indexes, key, old)) {
      if (values === undefined) continue;
      this.indexGrowth -= measureKeyOnly(values + key);
    }
  }
}
