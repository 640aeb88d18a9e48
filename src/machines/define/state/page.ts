/**
 * A page whose rows are decoded only when a handler reads them. If a query returns
 * it unread, the answer gets their stored bytes, which were checked when written.
 *
 * @module
 */
import { decodeOwnCbor } from "../../../codec/cbor.ts";
import {
  type CborWriter,
  LAZY,
  type LazyProperty,
  type Path,
} from "../../../codec/cbor_writer.ts";
import { usageError } from "../store/usage_errors.ts";
import type { EncodedEntry } from "../store/records.ts";
import { INSPECT } from "./inspect.ts";

/** The result of `page` on a table or an index. */
export interface Page<Key, Row, After = Key> {
  /**
   * The keys and rows, in the order of the scan. Only the last page has fewer than
   * `limit`, unless you pass `allowPartial`.
   */
  entries: [key: Key, row: Row][];
  /**
   * The `after` of the next page. Absent if no more rows are in the range. On
   * a table, it is the key of the last entry. On an index, it is encrypted text.
   */
  next?: After;
}

class LazyEntries implements LazyProperty {
  readonly key = "entries";
  /** Dropped once the handler has used `entries`, because it may edit them. */
  #stored: readonly EncodedEntry[] | undefined;
  #value: unknown;

  constructor(stored: readonly EncodedEntry[]) {
    this.#stored = stored;
  }

  get(): unknown {
    const decode = ([key, row]: EncodedEntry) => [key, decodeOwnCbor(row)];
    if (this.#stored) this.set(this.#stored.map(decode));
    return this.#value;
  }

  set(value: unknown): void {
    this.#stored = undefined;
    this.#value = value;
  }

  write(page: object, writer: CborWriter, path: Path): boolean {
    const { get } = Object.getOwnPropertyDescriptor(page, this.key) ?? {};
    if (this.#stored === undefined || get !== ENTRIES.get) return false;
    writer.meter?.addValues(1 + this.#stored.length);
    writer.array(this.#stored.length);
    for (const [key, row, values] of this.#stored) {
      writer.array(2);
      writer.value(key, path);
      writer.meter?.addValues(values);
      writer.meter?.addBytes(row.length);
      writer.encoded(row);
    }
    return true;
  }
}

type LazyPage = { readonly [LAZY]: LazyEntries };

/**
 * All pages share these accessors, because V8 keeps a per-object getter alive
 * until a full garbage collection.
 */
const ENTRIES = {
  configurable: true,
  enumerable: true,
  get(this: LazyPage) {
    return this[LAZY].get();
  },
  set(this: LazyPage, value: unknown) {
    if (Object.isFrozen(this)) throw usageError("Cannot edit a frozen page");
    this[LAZY].set(value);
  },
};

/** Makes `console.log` print the entries instead of `[Getter]`. */
const SHOW = {
  value(this: object) {
    return { ...this };
  },
};

export function createLazyPage(stored: readonly EncodedEntry[]): object {
  const page = Object.defineProperty({}, "entries", ENTRIES);
  Object.defineProperty(page, LAZY, { value: new LazyEntries(stored) });
  return Object.defineProperty(page, INSPECT, SHOW);
}
