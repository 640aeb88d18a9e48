/**
 * The stored rows, fields and timers that a release rejects.
 *
 * @module
 */
import type { RowId } from "../store/records.ts";
import { FIELDS, Store } from "../store/store.ts";
import { put, type Write } from "../store/writes.ts";
import { TIMERS } from "../timers/timer_table.ts";
import { suggestRepair } from "./repair.ts";

/** Returns why the release rejects a record, or `undefined`. */
type RecordCheck = (id: RowId) => string | undefined;

/** More rows than this are not worth repairing by hand. */
const MAX_REPAIRS = 10;
const NO_VALUE = new Uint8Array(0);

/** Keeps the key of every rejected record, so that the counts follow the writes. */
export class Findings {
  readonly #keys = new Store();
  /** A summary for each table. It is missing while its count is out of date. */
  readonly #summaries = new Map<string, string>();
  /** The tables written since their summary. One row can cure another's duplicate. */
  readonly #written = new Set<string>();

  get tables(): string[] {
    return this.#keys.names;
  }

  get summaries(): [table: string, summary: string][] {
    return [...this.#summaries].sort();
  }

  get unsummarized(): string[] {
    return this.tables.filter((table) =>
      !this.#summaries.has(table) || this.#written.has(table)
    );
  }

  add({ table, key }: RowId): void {
    this.#keys.write(put(table, key, 0, NO_VALUE));
    this.#summaries.delete(table);
  }

  /** Forgets the records that a write has replaced or deleted. */
  forget(write: Write): void {
    const { table, type } = write;
    const tree = this.#keys.tree(table);
    if (tree === undefined) return;
    const { size } = tree;
    this.#written.add(table);
    this.#keys.write(type === "put" ? { ...write, type: "delete" } : write);
    if (tree.size < size) this.#summaries.delete(table);
  }

  /** Validates the examples again, to avoid keeping every reason in memory. */
  summarize(table: string, validate: RecordCheck, group: string): void {
    const tree = this.#keys.tree(table);
    if (tree === undefined) return;
    const examples: string[] = [];
    this.#written.delete(table);
    // Rows of one table tend to have the same mistake, but fields do not.
    for (const [key] of tree.from("")) {
      const id = { table, key };
      const reason = validate(id);
      // Its duplicate may be gone, or a schema that reads the clock accepts it now.
      if (reason === undefined) return this.forget({ type: "delete", ...id });
      const isFew = tree.size <= MAX_REPAIRS;
      examples.push(isFew ? suggestRepair(reason, id, group) : reason);
      if (table !== FIELDS) break;
    }
    const noun = table === FIELDS
      ? "field"
      : table === TIMERS
      ? "timer"
      : "row";
    const count = `${tree.size} ${noun}${tree.size === 1 ? "" : "s"}`;
    const place = noun === "row" ? ` of ${table}` : "";
    this.#summaries.set(table, `${count}${place} (${examples.join("; ")})`);
  }
}
