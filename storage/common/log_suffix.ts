/**
 * Keeps a value in memory for each of the last entries of a log.
 *
 * @module
 */
import type { LogIndex } from "../../src/core/types.ts";
import type { LogBounds } from "./log_bounds.ts";

/**
 * One value per entry, for a contiguous range that ends at the log's last
 * entry.
 */
export class LogSuffix<Value> {
  #values: Value[] = [];
  #firstIndex: LogIndex = 1;

  /** The values in the order of their entries. */
  get values(): readonly Value[] {
    return this.#values;
  }

  /** Index of the entry that the first value belongs to. */
  get firstIndex(): LogIndex {
    return this.#firstIndex;
  }

  /**
   * Applies a change to the log. Returns the values of the entries that it
   * replaced or dropped.
   *
   * @param bounds The bounds after the change.
   * @param added The values of the entries that the change has written.
   */
  update(bounds: LogBounds, added: readonly Value[]): Value[] {
    const values = this.#values;
    const end = bounds.lastIndex + 1;
    const replaced = values.splice(
      Math.max(0, end - added.length - this.#firstIndex),
    );
    const dropped = values.splice(0, bounds.firstIndex - this.#firstIndex);
    for (const value of added) values.push(value);
    this.#firstIndex = end - values.length;
    return dropped.concat(replaced);
  }

  clear(): void {
    this.#values = [];
  }

  copy(): LogSuffix<Value> {
    const copy = new LogSuffix<Value>();
    copy.#values = [...this.#values];
    copy.#firstIndex = this.#firstIndex;
    return copy;
  }
}
