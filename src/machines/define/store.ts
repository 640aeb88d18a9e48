/**
 * The replicated state of a defined machine: tables of encoded records. It
 * knows nothing about the release that runs, so every release stores the same
 * bytes.
 *
 * @module
 */
import { decodeCbor } from "../../codec/cbor.ts";
import { hashText } from "../../codec/hash.ts";
import { RecordTree, type TreeCapture } from "../tree/record_tree.ts";
import type { StoredValue } from "../tree/records.ts";
import { ALL, encodeKey } from "./keys.ts";

/** The table of plain fields. User tables cannot start with `$`. */
export const FIELDS = "$fields";
/** The versions of the data, and the progress of a migration. */
export const META = "$meta";
/** The key in {@linkcode META} of `[stored, oldest]`, see `MachineVersions`. */
export const VERSIONS_KEY: string = encodeKey("versions");

/** A put, a delete or a range delete, distinguished by length. */
export type Write =
  | readonly [table: string, key: string, version: number, value: Uint8Array]
  | readonly [table: string, key: string]
  | readonly [table: string, from: string, to: string];

/** A table that has rows. */
interface StoredTable {
  readonly tree: RecordTree;
  /** Sum of the hashes of its records, modulo 2^32. */
  hash: number;
}

/** Returns the version of the release that wrote a record. */
export function versionOf(record: StoredValue): number {
  return record.revision;
}

/** Writes a record, and returns the delta to the table's hash. */
export function putRecord(
  tree: RecordTree,
  key: string,
  version: number,
  value: Uint8Array,
): number {
  // These values let the record omit its revision metadata.
  const data = { revision: version, created: version, version: 1, lease: 0 };
  const { after, before } = tree.put(key, value, () => data);
  return after.hash - (before?.hash ?? 0);
}

/** Tables by name. A table exists while it has rows. */
export class Store {
  readonly #tables = new Map<string, StoredTable>();
  #versions: readonly [stored: number, oldest: number] | undefined;

  /** The names of the tables, in ascending order. */
  get names(): string[] {
    return [...this.#tables.keys()].sort();
  }

  /** See `MachineVersions`. */
  get versions(): readonly [stored: number, oldest: number] {
    if (this.#versions !== undefined) return this.#versions;
    const record = this.tree(META)?.get(VERSIONS_KEY);
    return this.#versions = record === undefined
      ? [0, 0]
      : decodeCbor(record.value) as [number, number];
  }

  /** A checksum over all records. O(tables). */
  get checksum(): number {
    let sum = 0;
    for (const [name, { hash }] of this.#tables) {
      sum = (sum + hashText(name, hash >>> 0)) >>> 0;
    }
    return sum;
  }

  /** Returns the records of a table, which only `write` may change. */
  tree(name: string): RecordTree | undefined {
    return this.#tables.get(name)?.tree;
  }

  /** Applies a write. The store copies its bytes. */
  write(write: Write): void {
    const [name, key] = write;
    let table = this.#tables.get(name);
    if (table === undefined) {
      this.#tables.set(name, table = { tree: new RecordTree(), hash: 0 });
    }
    const { tree } = table;
    if (write.length === 4) {
      table.hash += putRecord(tree, key, write[2], write[3]);
    } else if (write.length === 2) {
      table.hash -= tree.delete(key)?.hash ?? 0;
    } else {
      const to = write[2];
      const isAll = key === ALL.from && to === ALL.to;
      table.hash -= isAll ? table.hash : tree.hashRange(key, to);
      tree.deleteRange(key, to);
    }
    table.hash |= 0;
    if (tree.size === 0) this.#tables.delete(name);
    if (name === META) this.#versions = undefined;
  }

  /** Returns an independent store with the same content. O(tables). */
  fork(): Store {
    const fork = new Store();
    for (const [name, { hash, tree }] of this.#tables) {
      fork.#tables.set(name, { tree: tree.fork(), hash });
    }
    return fork;
  }

  /** Captures the tables in the order of their names. O(tables). */
  capture(): (readonly [name: string, records: TreeCapture])[] {
    return [...this.#tables]
      .sort(([one], [other]) => one < other ? -1 : 1)
      .map(([name, { tree }]) => [name, tree.capture()]);
  }
}
