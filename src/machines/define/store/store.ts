/**
 * The replicated state of a defined machine: tables of encoded records.
 * Indexes are derived from these, so every release stores the same bytes.
 *
 * @module
 */
import { decodeCbor } from "../../../codec/cbor.ts";
import { hashText } from "../../../codec/hash.ts";
import { RecordTree, type TreeCapture } from "../../tree/record_tree.ts";
import { measureAt, type StoredValue } from "../../tree/records.ts";
import { type Indexing, IndexSet } from "./indexes.ts";
import { ALL, encodeKey, only } from "./keys.ts";
import { putRecord, type StoreRow } from "./records.ts";
import type { RangeListener } from "./subscriptions.ts";
import type { Write } from "./writes.ts";

/** The table of plain fields. User tables cannot start with `$`. */
export const FIELDS = "$fields";
/** The origin and versions of the data, and the progress of a migration. */
export const META = "$meta";
/** The key in {@linkcode META} of `[stored, oldest]`, see `MachineVersions`. */
export const VERSIONS_KEY: string = encodeKey("versions");
/**
 * The key in {@linkcode META} of the group's first history ID. Unlike the group's
 * number, it differs between clusters. Unlike the current ID, it survives a restore.
 */
export const ORIGIN_KEY: string = encodeKey("origin");

/** See `MachineVersions`. */
export type Versions = { readonly stored: number; readonly oldest: number };

/** Read access to the state. A table exists while it has rows. */
export interface Tables {
  /** The names of the tables, in ascending order. */
  readonly names: readonly string[];
  readonly versions: Versions;
  get(name: string, key: string): StoreRow | undefined;
  /** Returns the records of a table, which the caller must not change. */
  tree(name: string): RecordTree | undefined;
  /** Returns the indexes of a table, which the caller must not change. */
  indexes(name: string): IndexSet | undefined;
}

/**
 * Returns the indexes of the table that has this name in this version of the
 * data. Version 0 means the release's own version.
 */
export type FindIndexing = (
  name: string,
  version: number,
) => Indexing | undefined;

/** Decodes one of the library's own rows, without validating it. */
export function readRow<T>(
  tables: Tables,
  name: string,
  key: string,
): T | undefined {
  const row = tables.get(name, key);
  return row && decodeCbor(row.value) as T;
}

export function readVersions(tables: Tables): Versions {
  const row = readRow<[number, number]>(tables, META, VERSIONS_KEY);
  const [stored, oldest] = row ?? [0, 0];
  return { stored, oldest };
}

/** A table that has rows. */
interface StoredTable {
  readonly tree: RecordTree;
  /** Sum of the hashes of its records, modulo 2^32. */
  hash: number;
  /** Sum of `measureRecord` over its records. */
  bytes: number;
  indexes: IndexSet | undefined;
}

/** Adds a record to the sums of its table, or subtracts it. */
function count(table: StoredTable, sign: 1 | -1, record?: StoredValue): void {
  if (record === undefined) return;
  table.hash += sign * record.hash;
  table.bytes += sign * measureAt(record.view, record.at);
}

/** Tables by name. */
export class Store implements Tables {
  readonly #tables = new Map<string, StoredTable>();
  readonly findIndexing: FindIndexing;
  #versions: Versions | undefined;

  constructor(findIndexing: FindIndexing = () => undefined) {
    this.findIndexing = findIndexing;
  }

  get names(): string[] {
    return [...this.#tables.keys()].sort();
  }

  get versions(): Versions {
    return this.#versions ??= readVersions(this);
  }

  /** A checksum over all records. O(tables). */
  get checksum(): number {
    let sum = 0;
    for (const [name, { hash }] of this.#tables) {
      sum = (sum + hashText(name, hash >>> 0)) >>> 0;
    }
    return sum;
  }

  /** The memory that all records need. O(tables). */
  get bytes(): number {
    let sum = 0;
    for (const { bytes } of this.#tables.values()) sum += bytes;
    return sum;
  }

  /** True if an index omits a row, because the release cannot convert or index it. */
  get hasUnindexedRows(): boolean {
    return this.#tables.values().some(({ indexes, tree }) =>
      indexes?.indexing.indexes.some((index) =>
        indexes.entriesOf(index).size < tree.size
      )
    );
  }

  /** The memory that the indexes need in addition. It varies among releases. */
  get indexBytes(): number {
    let sum = 0;
    for (const { indexes } of this.#tables.values()) sum += indexes?.bytes ?? 0;
    return sum;
  }

  /** The part of {@linkcode bytes} that belongs to one table. */
  bytesOf(name: string): number {
    return this.#tables.get(name)?.bytes ?? 0;
  }

  get(name: string, key: string): StoreRow | undefined {
    return this.tree(name)?.get(key);
  }

  tree(name: string): RecordTree | undefined {
    return this.#tables.get(name)?.tree;
  }

  indexes(name: string): IndexSet | undefined {
    const table = this.#tables.get(name);
    if (table !== undefined) return table.indexes;
    const indexing = this.findIndexing(name, this.versions.stored);
    return indexing && new IndexSet(indexing);
  }

  /** Applies a write. The store copies its bytes. */
  write(write: Write, onWrite?: RangeListener): void {
    const name = write.table;
    let table = this.#tables.get(name);
    if (table === undefined) {
      const indexes = this.indexes(name);
      table = { tree: new RecordTree(), hash: 0, bytes: 0, indexes };
      this.#tables.set(name, table);
    }
    const { indexes, tree } = table;
    if (write.type === "put") {
      const { key, revision, value } = write;
      onWrite?.(name, only(key));
      const { after, before } = putRecord(tree, key, revision, value);
      count(table, 1, after);
      count(table, -1, before);
      indexes?.update(key, before, write, onWrite);
    } else if (write.type === "delete") {
      const { key } = write;
      onWrite?.(name, only(key));
      const before = tree.delete(key);
      count(table, -1, before);
      indexes?.update(key, before, undefined, onWrite);
    } else if (write.type === "rename") {
      this.#tables.delete(name);
      if (tree.size > 0) this.#tables.set(write.to, table);
    } else {
      const { from, to } = write;
      onWrite?.(name, { from, to });
      const isAll = from === ALL.from && to === ALL.to;
      table.hash -= isAll ? table.hash : tree.hashRange(from, to);
      table.bytes -= isAll ? table.bytes : tree.measureRange(from, to);
      indexes?.deleteRange(tree, { from, to }, onWrite);
      tree.deleteRange(from, to);
    }
    table.hash |= 0;
    if (tree.size === 0) this.#tables.delete(name);
    if (name !== META) return;
    this.#versions = undefined;
    if ("key" in write && write.key === VERSIONS_KEY) this.#reindex();
  }

  /** Returns an independent store with the same content. O(tables). */
  fork(): Store {
    const fork = new Store(this.findIndexing);
    for (const name of this.#tables.keys()) fork.forkTable(name, this);
    return fork;
  }

  /** Adds an independent copy of another store's table. O(1). */
  forkTable(name: string, from: Store): void {
    const table = from.#tables.get(name);
    if (table === undefined) return;
    const tree = table.tree.fork();
    const indexes = table.indexes?.fork();
    this.#tables.set(name, { ...table, tree, indexes });
  }

  /** Captures the tables in the order of their names. O(tables). */
  capture(): (readonly [name: string, records: TreeCapture])[] {
    return [...this.#tables]
      .sort(([a], [b]) => a < b ? -1 : 1)
      .map(([name, { tree }]) => [name, tree.capture()]);
  }

  /**
   * Rebuilds the indexes that an upgrade has assigned wrongly. An upgrade
   * writes the version last. If it renames a table and creates another under
   * the old name, the new table has the old table's indexes until then.
   */
  #reindex(): void {
    for (const [name, table] of this.#tables) {
      const indexing = this.findIndexing(name, this.versions.stored);
      if (indexing === table.indexes?.indexing) continue;
      table.indexes = indexing && new IndexSet(indexing);
      if (table.indexes === undefined) continue;
      for (const [key, row] of table.tree.from("")) {
        table.indexes.update(key, undefined, row);
      }
    }
  }
}

/** Returns true if Balsa builds the table's rows, from data that it has checked. */
export function isInternal(table: string): boolean {
  return table.startsWith("$") && table !== FIELDS;
}
