/**
 * Finds the rows in which a handler has edited an indexed property in place.
 *
 * Each lookup compares the property in every row that the handler holds. That
 * alone would take quadratic time, so a long series of lookups replaces the
 * property with an accessor, a *trap*, and skips the row until its setter runs.
 * A date can change without an assignment, and an absent property has no
 * accessor, so those are always compared.
 *
 * Only deleting or redefining the property bypasses a trap. That destroys the
 * trap, even if the handler restores the value, so it is detected in the end.
 * Sealing the row jams the trap, which counts as a bypass once the setter runs.
 *
 * @module
 */
import { isObject } from "../../../util/is_object.ts";
import { isInstance } from "../../../util/realm.ts";
import { readProperty } from "../store/indexes.ts";

/** Setting and removing a trap costs about as much as this many comparisons. */
export const LOOKUPS_PER_TRAP = 64;

/** A row that the handler holds, or has held. */
export interface HeldRow {
  readonly row: unknown;
  /** The indexed properties when the row was last listed, see `readComparable`. */
  properties: readonly unknown[];
  /** False once the row has been deleted or replaced. */
  isHeld: boolean;
}

/** Detects the edits of one property. */
export class EditDetector<Row extends HeldRow> {
  readonly name: string;
  /** The position of the property in `HeldRow.properties`. */
  readonly #at: number;
  readonly #mayTrap: boolean;
  #compared: Row[] = [];
  /** The getter of each trap whose setter has not run. */
  readonly #traps = new Map<Row, () => unknown>();
  #lookupCount = 0;
  #isJammed = false;

  constructor(name: string, at: number, mayTrap: boolean) {
    this.name = name;
    this.#at = at;
    this.#mayTrap = mayTrap;
  }

  /** The number of rows that the next lookup compares. */
  get size(): number {
    return this.#compared.length;
  }

  add(held: Row): void {
    this.#compared.push(held);
  }

  /** @param relist Called for each edited row. It must update `properties`. */
  detect(relist: (held: Row) => void): void {
    const { name } = this;
    const at = this.#at;
    for (const held of this.#compared) {
      const value = readComparable(held.row, name);
      if (!Object.is(value, held.properties[at]) && held.isHeld) relist(held);
    }
    if (++this.#lookupCount % LOOKUPS_PER_TRAP !== 0) return;
    this.#compared = this.#compared.filter((held) =>
      held.isHeld && !(this.#mayTrap && this.#trap(held))
    );
  }

  /** Removes all traps. Returns false if the handler has bypassed one. */
  release(): boolean {
    let isIntact = !this.#isJammed;
    for (const [{ row }, get] of this.#traps) {
      if (Object.getOwnPropertyDescriptor(row, this.name)?.get === get) {
        // This fails if the handler has frozen the row, which is harmless.
        Reflect.defineProperty(row as object, this.name, asData(get()));
      } else isIntact = false;
    }
    this.#traps.clear();
    return isIntact;
  }

  /** Returns false if the property could change unnoticed. */
  #trap(held: Row): boolean {
    const { name } = this;
    const { row } = held;
    if (!isObject(row)) return true;
    const { configurable, enumerable, value, writable } =
      Object.getOwnPropertyDescriptor(row, name) ?? {};
    if (!enumerable || writable === undefined || isObject(value)) return false;
    if (!configurable || !writable) return !configurable && !writable;
    const get = () => value;
    const spring = () => this.#traps.delete(held) && this.add(held);
    const jam = () => {
      this.#isJammed = true;
      throw new TypeError(`Cannot assign to ${name}: the row is sealed`);
    };
    Object.defineProperty(row, name, {
      get,
      // The receiver may be another object, which inherits from the row.
      set(this: object, next: unknown) {
        if (!Reflect.defineProperty(this, name, asData(next))) jam();
        if (Object.getOwnPropertyDescriptor(row, name)?.get !== get) spring();
      },
    });
    this.#traps.set(held, get);
    return true;
  }
}

/** Returns a date as its time, because a handler can change a date in place. */
export function readComparable(row: unknown, name: string): unknown {
  const value = readProperty(row, name);
  return typeof value === "object" && isInstance(value, Date)
    ? value.getTime()
    : value;
}

function asData(value: unknown): PropertyDescriptor {
  return { value, writable: true, enumerable: true, configurable: true };
}
