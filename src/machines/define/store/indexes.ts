/**
 * Secondary indexes. Each member derives them from the rows, so they are in no
 * effect, snapshot or checksum, and a new one needs no backfill.
 *
 * The sort key of an entry is the encoded tuple of its indexed *values*,
 * followed by the sort key of its row.
 *
 * @module
 */
import { decodeOwnCbor, encodeCborBorrowed } from "../../../codec/cbor.ts";
import { HandlerError } from "../../../contracts/named_calls.ts";
import { describeType } from "../../../util/describe_value.ts";
import { isInstance } from "../../../util/realm.ts";
import { RecordTree, TreeCursor } from "../../tree/record_tree.ts";
import { KEY_ONLY, measureAt, type StoredValue } from "../../tree/records.ts";
import {
  afterPrefix,
  ALL,
  type Bounds,
  encodePart,
  endOfPart,
  MAX_KEY_LENGTH,
  only,
  splitKey,
} from "./keys.ts";
import { putRecord, type StoreRow } from "./records.ts";
import type { RangeListener } from "./subscriptions.ts";
import { usageError } from "./usage_errors.ts";

export interface Index {
  readonly name: string;
  /** Such as `users.byEmail`. */
  readonly id: string;
  /** Properties of the row, and positions in its key. */
  readonly on: readonly (string | number)[];
  readonly unique?: boolean | undefined;
}

/** The indexes of one table, as one machine derives them. */
export interface Indexing {
  readonly indexes: readonly Index[];
  /** True if the row has pending migrations. */
  isOld(record: StoreRow): boolean;
  /** Returns the values of a stored row. Never throws. */
  derive(key: string, record: StoreRow): Listing;
}

/**
 * The values under which each index of a table lists a row. A row that the release
 * rejects may have none.
 */
export type Listing = readonly (string | undefined)[];

export const UNLISTED: Listing = [];

/** Stands for `null` and `undefined`. It sorts before every number and string. */
export const MISSING = "m\0";
const NO_BYTES = new Uint8Array(0);

/** Removing this many entries one by one takes about 20 ms. */
export const REMOVALS_PER_SLICE = 1_000;
/** Decoding this much of a row costs as much as removing an entry. */
const BYTES_PER_REMOVAL = 2 << 10;

export function isMissing(value: unknown): boolean {
  return value === undefined || value === null;
}

/** @throws {TypeError} If the value's type cannot be indexed. */
export function encodeValue(id: string | undefined, value: unknown): string {
  if (isMissing(value)) return MISSING;
  const isNumeric = typeof value === "boolean" || isInstance(value, Date);
  const part = isNumeric ? Number(value) : value;
  const isNumber = typeof part === "number" && !Number.isNaN(part);
  if (isNumber || typeof part === "string") return encodePart(part);
  throw usageError(
    `Cannot use the index ${id}: a value is ${
      describeType(value)
    }, expected a string, a number, a boolean, a date, null or undefined`,
  );
}

/**
 * @throws {HandlerError} `tooLong`, because long values usually come from callers.
 * @throws {TypeError} If a value has the wrong type.
 */
export function encodeValues(index: Index, key: string, row: unknown): string {
  return checkLength(index, joinValues(index.on, key, row, index.id));
}

/** A row may be a primitive, and even that has properties, such as `length`. */
export function readProperty(row: unknown, name: string): unknown {
  return ((row ?? {}) as Record<string, unknown>)[name];
}

/** @param id Names the index in errors. */
function joinValues(
  on: Index["on"],
  key: string,
  row: unknown,
  id?: string,
): string {
  let parts: string[] | undefined;
  let values = "t";
  for (const at of on) {
    values += typeof at === "string"
      ? encodeValue(id, readProperty(row, at))
      : (parts ??= splitKey(key))[at] ?? MISSING;
  }
  return values;
}

function fits(values: string): boolean {
  return values.length <= MAX_KEY_LENGTH + 2;
}

/** @throws {HandlerError} If the encoded values of a row or a bound are too long. */
export function checkLength(
  { id, name }: Pick<Index, "id" | "name">,
  values: string,
): string {
  if (fits(values)) return values;
  const message =
    `Cannot use the index ${id}: the values have more than ${MAX_KEY_LENGTH} characters`;
  throw new HandlerError("tooLong", message, { index: name });
}

/**
 * Returns the row's values for each index, or `undefined` where they cannot be
 * indexed. Writes and the release check report such rows.
 */
export function listRow(
  indexes: readonly Pick<Index, "on">[],
  key: string,
  row: unknown,
): Listing {
  return indexes.map((index) => {
    try {
      const values = joinValues(index.on, key, row);
      return fits(values) ? values : undefined;
    } catch {
      return undefined;
    }
  });
}

/** As in SQL, missing values are exempt from uniqueness. */
export function mustBeUnique(values: string): boolean {
  return !splitKey(values).includes(MISSING);
}

/** Returns the sort key of an entry's row. */
export function rowKeyOf({ on }: Index, entry: string): string {
  return entry.slice(on.reduce<number>((at) => endOfPart(entry, at), 1));
}

/** The entries of all indexes of one table. */
export class IndexSet {
  readonly indexing: Indexing;
  /** The memory of the entries, in the sense of `measureRecord`. */
  bytes = 0;
  readonly #trees: readonly (readonly [Index, RecordTree])[];
  /**
   * The listings of rows with pending migrations. A migration may read the
   * clock, so running it again might give other values and miss the entries.
   * The listings do not count toward `bytes`. Otherwise, they could fill the
   * store and pause the rewrite that frees them.
   */
  readonly #remembered: RecordTree;

  constructor(indexing: Indexing, original?: IndexSet) {
    this.indexing = indexing;
    this.bytes = original?.bytes ?? 0;
    this.#trees = original
      ? original.#trees.map(([index, tree]) => [index, tree.fork()])
      : indexing.indexes.map((index) => [index, new RecordTree()]);
    this.#remembered = original
      ? original.#remembered.fork()
      : new RecordTree();
  }

  /** Returns an independent set with the same entries. O(indexes). */
  fork(): IndexSet {
    return new IndexSet(this.indexing, this);
  }

  /** The caller must not change the result. */
  entriesOf(index: Index): RecordTree {
    return this.#trees.find(([own]) => own === index)?.[1] as RecordTree;
  }

  /** Returns how a stored row is listed. */
  listingOf(key: string, record: StoreRow | undefined): Listing {
    if (record === undefined) return UNLISTED;
    if (!this.indexing.isOld(record)) return this.indexing.derive(key, record);
    const remembered = this.#remembered.get(key);
    return remembered ? decodeOwnCbor(remembered.value) as Listing : UNLISTED;
  }

  /** Updates the entries after a write to the table. */
  update(
    key: string,
    before: StoreRow | undefined,
    after: StoreRow | undefined,
    onWrite?: RangeListener,
  ): void {
    const { indexing } = this;
    const listing = after ? indexing.derive(key, after) : UNLISTED;
    this.move(key, this.listingOf(key, before), listing, onWrite);
    if (before && indexing.isOld(before)) {
      this.#remembered.delete(key);
    }
    if (after && indexing.isOld(after)) {
      const bytes = encodeCborBorrowed(listing, Infinity);
      putRecord(this.#remembered, key, 0, bytes);
    }
  }

  move(key: string, from: Listing, to: Listing, onWrite?: RangeListener): void {
    for (const [at, [{ id }, tree]] of this.#trees.entries()) {
      const old = from[at];
      const values = to[at];
      if (old === values) continue;
      if (old !== undefined) {
        this.#count(-1, tree.delete(old + key));
        onWrite?.(id, only(old + key));
      }
      if (values === undefined) continue;
      // Unlike `+`, this gives a flat string, which is faster to compare.
      const entry = [values, key].join("");
      this.#count(1, tree.put(entry, NO_BYTES, () => KEY_ONLY).after);
      onWrite?.(id, only(entry));
    }
  }

  /** @param rows The table before the deletion. */
  deleteRange(rows: RecordTree, range: Bounds, onWrite?: RangeListener): void {
    const { from, to } = range;
    const { indexes } = this.indexing;
    const isWhole = indexes.map((index) => isAligned(index, range));
    for (const [at, [{ id }, tree]] of this.#trees.entries()) {
      if (!isWhole[at]) continue;
      this.bytes -= tree.measureRange(from, to);
      tree.deleteRange(from, to);
      onWrite?.(id, range);
    }
    for (
      const [key, record] of isWhole.includes(false) ? rows.from(from) : []
    ) {
      if (key >= to) break;
      const left = this.listingOf(key, record)
        .map((values, at) => isWhole[at] ? undefined : values);
      this.move(key, left, UNLISTED, onWrite);
    }
    this.#remembered.deleteRange(from, to);
  }

  /**
   * Measures the work of {@linkcode deleteRange} in removals, up to the row that
   * exceeds a slice. A single row always fits.
   *
   * @returns The work, and the end of the part of the range that fits.
   */
  measureDeletion(
    rows: RecordTree,
    range: Bounds,
  ): { removals: number; end: string } {
    const { length } = this.indexing.indexes.filter((index) =>
      !isAligned(index, range)
    );
    let removals = 0;
    for (const [key, record] of length > 0 ? rows.from(range.from) : []) {
      if (key >= range.to) break;
      const cost = length + Math.floor(record.length / BYTES_PER_REMOVAL);
      if (removals > 0 && removals + cost > REMOVALS_PER_SLICE) {
        return { removals, end: key };
      }
      removals += cost;
    }
    return { removals, end: range.to };
  }

  /** Returns the key of a row with these values for which `isOther` is true. */
  findDuplicate(
    index: Index,
    values: string,
    isOther: (key: string) => boolean,
  ): string | undefined {
    const entries = this.entriesOf(index);
    const cursor = new TreeCursor({ from: values, to: values + ALL.to });
    for (let entry; (entry = entries.advance(cursor)) !== undefined;) {
      if (!mustBeUnique(values)) break;
      const key = entry.slice(values.length);
      if (isOther(key)) return key;
    }
    return undefined;
  }

  #count(sign: 1 | -1, record: StoredValue | undefined): void {
    if (record) this.bytes += sign * measureAt(record.view, record.at);
  }
}

/**
 * Returns true if a range of rows has the same bounds in the index as in the
 * table, so that its entries can be deleted as one range.
 */
export function isAligned({ on }: Index, { from, to }: Bounds): boolean {
  if (from === ALL.from) return to === ALL.to;
  const parts = splitKey(from);
  return parts.length > 0 && parts.every((_, at) => on[at] === at) &&
    to === afterPrefix(from);
}
