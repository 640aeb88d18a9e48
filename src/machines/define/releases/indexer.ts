/**
 * Derives index entries from stored rows, with the migrations of one release.
 *
 * @module
 */
import { createPicker, decodeOwnCbor } from "../../../codec/cbor.ts";
import { type Guard, REQUIRED } from "../guard/guard.ts";
import { Rows } from "../state/transaction.ts";
import {
  type Index,
  type Indexing,
  type Listing,
  listRow,
  UNLISTED,
} from "../store/indexes.ts";
import type { Row } from "../store/records.ts";
import { Store, type Write } from "../store/store.ts";
import { type TimerRow, TIMERS } from "../timers/timer_table.ts";
import { MIGRATION } from "./migrations.ts";
import type { Release } from "./release.ts";
import { nameAfterUpgrade } from "./row_check.ts";

/** Calls that share a watchdog must begin within a few milliseconds. */
const SLICE_MS = 4;

export class Indexer {
  readonly #release: Release;
  readonly #guard: Guard;
  /** By the name that the table has in this release. */
  readonly #tables = new Map<string, Indexing>();
  /** The results of {@linkcode prepare}, by the bytes of the row. */
  readonly #prepared = new Map<Uint8Array, Listing>();

  constructor(release: Release, guard: Guard) {
    this.#release = release;
    this.#guard = guard;
    for (const [table, indexes] of release.indexes) {
      this.#tables.set(table, this.#createIndexing(table, indexes));
    }
  }

  /** See `FindIndexing`. */
  readonly find = (name: string, version: number): Indexing | undefined => {
    const release = this.#release;
    if (this.#tables.size === 0 || version > release.version) return undefined;
    const current = nameAfterUpgrade(release, version || Infinity, name);
    return current === undefined ? undefined : this.#tables.get(current);
  };

  /**
   * Converts the old rows among `writes` before they are written. A watchdog for
   * each row would be too slow, and one for all must not interrupt the store.
   */
  prepare(store: Store, writes: readonly Write[]): void {
    if (this.#tables.size === 0 || this.#release.migrations.size === 0) return;
    this.#prepared.clear();
    const old = writes.flatMap(([table, key, revision, value]) => {
      if (value === undefined) return [];
      const record = { revision: revision as number, value };
      const indexing = this.find(table, store.versions[0]);
      return indexing?.isOld(record) ? [{ indexing, key, record }] : [];
    });
    const convertSome = () => {
      const endsAt = performance.now() + SLICE_MS;
      for (let next; (next = old.at(-1)) !== undefined;) {
        const { indexing, key, record } = next;
        this.#prepared.set(record.value, indexing.derive(key, record));
        old.pop();
        if (performance.now() >= endsAt) return;
      }
    };
    while (old.length > 0) {
      if (this.#guard.share(convertSome, REQUIRED) === undefined) continue;
      // The release check stops at the same row, and reports it.
      const { record } = old.pop() ?? {};
      if (record) this.#prepared.set(record.value, UNLISTED);
    }
  }

  #createIndexing(table: string, indexes: readonly Index[]): Indexing {
    const release = this.#release;
    const rows = new Rows(table, new Store(), release);
    const isOld = (record: Row) => rows.pendingMigrations(record).length > 0;
    const pick = createPicker(
      indexes.flatMap(({ on }) => on).filter((at) => typeof at === "string"),
    );
    const derive = (key: string, record: Row): Listing => {
      if (table === TIMERS) {
        const [name] = decodeOwnCbor(record.value) as TimerRow;
        const queue = release.tasks.has(name) ? name : "";
        return listRow(indexes, key, { queue });
      }
      const steps = rows.pendingMigrations(record);
      if (steps.length === 0) return listRow(indexes, key, pick(record.value));
      const listing = this.#prepared.get(record.value);
      if (listing !== undefined) return listing;
      const convert = () =>
        rows.migrate(key, decodeOwnCbor(record.value), steps);
      try {
        return listRow(
          indexes,
          key,
          this.#guard.run(MIGRATION, convert, REQUIRED),
        );
      } catch {
        return UNLISTED; // The release check reports the row.
      }
    };
    return { indexes, isOld, derive };
  }
}
