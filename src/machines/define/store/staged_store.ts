/**
 * The leader's view of the state: the applied store, plus the writes of effects
 * that may not be applied yet.
 *
 * @module
 */
import type { RecordTree } from "../../tree/record_tree.ts";
import { measureRecord } from "../../tree/records.ts";
import type { IndexSet } from "./indexes.ts";
import type { StoreRow } from "./records.ts";
import { readVersions, Store, type Tables, type Versions } from "./store.ts";
import type { RowWrite, Write } from "./writes.ts";

/**
 * Keeps writes in maps, because after a fork, both trees would copy each page
 * that they write to. A table is forked only when its order or size is needed.
 *
 * The applied store may catch up meanwhile. That is invisible here, because it
 * receives only writes that this view already contains.
 */
export class StagedStore implements Tables {
  readonly #applied: Store;
  /** The last write to each row, by table. */
  readonly #staged = new Map<string, Map<string, RowWrite>>();
  readonly #forked: Store;
  readonly #forkedNames = new Set<string>();
  /**
   * The size of this view, or an upper bound of it. The exact size costs a lookup
   * for each write, which only a nearly full store needs.
   */
  #bytes: number;
  #isExact = false;

  constructor(applied: Store) {
    this.#applied = applied;
    // This view is upgraded, but the fork may not have `META`, which holds the
    // version. Version 0 selects the release's indexes.
    this.#forked = new Store((name) => applied.findIndexing(name, 0));
    this.#bytes = applied.bytes;
  }

  /** Returns true if `Store.bytes` will be at least `bytes` once all is applied. */
  reaches(bytes: number): boolean {
    if (this.#bytes >= bytes && !this.#isExact) {
      this.#bytes = this.#measure();
      this.#isExact = true;
    }
    return this.#bytes >= bytes;
  }

  get names(): string[] {
    const written = [...this.#staged.keys(), ...this.#forkedNames];
    return [...new Set([...this.#applied.names, ...written])]
      .filter((name) => this.tree(name) !== undefined).sort();
  }

  get versions(): Versions {
    return readVersions(this);
  }

  get(name: string, key: string): StoreRow | undefined {
    const write = this.#staged.get(name)?.get(key);
    if (write === undefined) return this.#base(name).get(name, key);
    return write.type === "put" ? write : undefined;
  }

  tree(name: string): RecordTree | undefined {
    if (this.#staged.has(name)) this.#merge(name);
    return this.#base(name).tree(name);
  }

  indexes(name: string): IndexSet | undefined {
    // The applied store may not be upgraded yet, and then uses other names.
    if (this.tree(name) === undefined) return this.#forked.indexes(name);
    return this.#base(name).indexes(name);
  }

  write(write: Write): void {
    const name = write.table;
    if (write.type === "deleteRange" || write.type === "rename") {
      this.#isExact = false;
      this.#merge(name);
      if (write.type === "rename") this.#merge(write.to);
      return this.#forked.write(write);
    }
    const { key } = write;
    if (write.type === "put") this.#bytes += measure(key, write);
    if (this.#isExact) this.#bytes -= measure(key, this.get(name, key));
    let rows = this.#staged.get(name);
    if (rows === undefined) this.#staged.set(name, rows = new Map());
    rows.set(key, write);
  }

  #measure(): number {
    let bytes = this.#applied.bytes + this.#forked.bytes;
    for (const name of this.#forkedNames) bytes -= this.#applied.bytesOf(name);
    for (const [name, rows] of this.#staged) {
      for (const [key, write] of rows) {
        if (write.type === "put") bytes += measure(key, write);
        bytes -= measure(key, this.#base(name).get(name, key));
      }
    }
    return bytes;
  }

  #base(name: string): Store {
    return this.#forkedNames.has(name) ? this.#forked : this.#applied;
  }

  /** Moves a table's staged writes into its fork. */
  #merge(name: string): void {
    if (!this.#forkedNames.has(name)) {
      this.#forked.forkTable(name, this.#applied);
      this.#forkedNames.add(name);
    }
    for (const write of this.#staged.get(name)?.values() ?? []) {
      this.#forked.write(write);
    }
    this.#staged.delete(name);
  }
}

function measure(key: string, row: StoreRow | undefined): number {
  return row === undefined ? 0 : measureRecord(key, row.value);
}
