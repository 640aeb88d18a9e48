/**
 * The stored rows, fields and timers that a release rejects.
 *
 * @module
 */
import { countOf } from "../../../util/wording.ts";
import type { RowId } from "../store/records.ts";
import { FIELDS, Store } from "../store/store.ts";
import { put, type Write } from "../store/writes.ts";
import { TIMERS } from "../timers/timer_table.ts";
import { joinWords, phrase, type Words } from "../../../util/phrase.ts";
import { suggestRepair } from "./repair.ts";

/** Returns why the release rejects a record, or `undefined`. */
type RecordCheck = (id: RowId) => string | undefined;

/**
 * With more rejected rows than this, the summary suggests no repair command.
 */
const MAX_REPAIRS = 10;
const NO_VALUE = new Uint8Array(0);

/**
 * Keeps the key of every rejected record, so that the counts stay correct as
 * records are overwritten or deleted.
 */
export class Findings {
  readonly #keys = new Store();
  /** A summary for each table. It is missing while its count is out of date. */
  readonly #summaries = new Map<string, Words>();
  /**
   * The tables that were written after their summary was made. A write to one
   * row can make another valid, by removing its duplicate in a unique index.
   */
  readonly #written = new Set<string>();

  get tables(): string[] {
    return this.#keys.names;
  }

  get summaries(): [table: string, summary: Words][] {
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

  /**
   * Describes the rejected records of a table: their number, and an example.
   * The example is validated again here, so that no reasons are kept in memory.
   */
  summarize(table: string, validate: RecordCheck, group: string): void {
    const tree = this.#keys.tree(table);
    if (tree === undefined) return;
    const examples: Words[] = [];
    this.#written.delete(table);
    // Rows of one table tend to have the same mistake, but fields do not.
    for (const [key] of tree.from("")) {
      const id = { table, key };
      const reason = validate(id);
      // The record is valid now: its duplicate is gone, or its schema depends
      // on the clock.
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
    const count = countOf(tree.size, noun);
    const place = noun === "row" ? ` of ${table}` : "";
    this.#summaries.set(
      table,
      phrase`${count}${place} (${joinWords(examples, "; ")})`,
    );
  }
}
