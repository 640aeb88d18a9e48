/**
 * Provides an in-memory key-value engine with fault injection, for tests.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  callback,
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../../../../src/codec/options.ts";
import {
  compareBytes,
  copyBytes,
  isSameBytes,
} from "../../../../src/util/bytes.ts";
import {
  closedError,
  fencedError,
  lockedError,
} from "../../../../storage/kv/errors.ts";
import type {
  KvGuard,
  KvLimits,
  KvRow,
  OrderedKv,
  RowOperation,
  RowRange,
} from "../../../../storage/kv/ordered_kv.ts";

/** Options of {@linkcode MemoryKv}. */
export interface MemoryKvOptions {
  /**
   * Limits of the engine.
   *
   * @default 2 KiB per key, 64 KiB per value, 1000 operations per commit, and
   * 800 KB per commit
   */
  readonly limits?:
    | { readonly [Name in keyof KvLimits]?: number | undefined }
    | undefined;
  /**
   * Called before every commit with its number (1, 2, 3 …) and its operations.
   * The commit waits for the returned promise. If the function throws or the
   * promise rejects, the commit fails and changes nothing.
   */
  readonly onCommit?:
    | ((
      commit: number,
      operations: readonly RowOperation[],
    ) => void | Promise<void>)
    | undefined;
}

const OPTIONS = z.strictObject(
  {
    limits: z.prefault(
      z.strictObject({
        keyBytes: z._default(wholeNumber(), 2048),
        valueBytes: z._default(wholeNumber(), 65_536),
        batchBytes: z._default(wholeNumber(), 800_000),
        batchOps: z._default(wholeNumber(), 1000),
      }),
      {},
    ),
    onCommit: z.optional(callback<MemoryKvOptions["onCommit"]>()),
  } satisfies OptionShape<MemoryKvOptions>,
);

/** An in-memory database that only one engine at a time can open. */
export class MemoryKv {
  readonly #options: z.output<typeof OPTIONS>;
  /** All rows, sorted by key. Copy-on-write. */
  #rows: KvRow[] = [];
  /** The engine that has the data open. */
  #owner: OpenMemoryKv | undefined;
  #commits = 0;

  /** Creates an empty database. */
  constructor(options: MemoryKvOptions = {}) {
    this.#options = parseOptions("Cannot make an engine", OPTIONS, options);
  }

  /** Limits of the engine. */
  get limits(): KvLimits {
    return { ...this.#options.limits };
  }

  /** Number of commits, including failed ones. */
  get commits(): number {
    return this.#commits;
  }

  /** Opens the data. @throws {RaftError} `locked` if it is already open. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async open(): Promise<OrderedKv> {
    if (this.#owner !== undefined) {
      throw lockedError("memory", "it is already open");
    }
    const rows: RowStore = {
      limits: this.limits,
      all: () => this.#rows,
      commit: (operations, requireOpen) =>
        this.#commit(operations, requireOpen),
      close: () => this.crash(),
    };
    this.#owner = new OpenMemoryKv(rows);
    return this.#owner;
  }

  /** Closes the open engine without waiting, as a crash does. */
  crash(): void {
    this.#owner?.expire();
    this.#owner = undefined;
  }

  /** Returns an independent copy of the data. */
  copy(options: MemoryKvOptions = this.#options): MemoryKv {
    const copy = new MemoryKv(options);
    copy.#rows = [...this.#rows];
    return copy;
  }

  /** Returns copies of all rows, sorted by key. */
  rows(): KvRow[] {
    return this.#rows.map(([key, value]) => [copyBytes(key), copyBytes(value)]);
  }

  /** Changes a row directly, to simulate damage. */
  put(key: Uint8Array, value: Uint8Array | undefined): void {
    const own = copyBytes(key);
    this.#rows = apply(this.#rows, [
      value === undefined
        ? { type: "delete", key: own }
        : { type: "set", key: own, value: copyBytes(value) },
    ]);
  }

  async #commit(
    operations: readonly RowOperation[],
    requireOpen: () => void,
  ): Promise<void> {
    this.#commits++;
    await this.#options.onCommit?.(this.#commits, operations);
    requireOpen();
    this.#rows = apply(this.#rows, operations);
  }
}

/** The data and operations that an open engine uses. */
interface RowStore {
  readonly limits: KvLimits;
  readonly all: () => readonly KvRow[];
  readonly commit: (
    operations: readonly RowOperation[],
    requireOpen: () => void,
  ) => Promise<void>;
  readonly close: () => void;
}

class OpenMemoryKv implements OrderedKv {
  readonly name = "memory";
  readonly isExclusive = true;
  readonly #store: RowStore;
  #isClosed = false;
  /** Settles when all earlier commits have settled. */
  #queue: Promise<unknown> = Promise.resolve();

  constructor(store: RowStore) {
    this.#store = store;
  }

  get limits(): KvLimits {
    return this.#store.limits;
  }

  /** Makes all later calls reject. */
  expire(): void {
    this.#isClosed = true;
  }

  // deno-lint-ignore require-await -- a rejection, never a throw
  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    this.#requireOpen();
    const value = find(this.#store.all(), key);
    return value && copyBytes(value);
  }

  async *list(range: RowRange): AsyncGenerator<KvRow> {
    this.#requireOpen();
    const rows = this.#store.all();
    const from = lowerBound(rows, range.start);
    const to = Math.max(from, lowerBound(rows, range.end));
    const count = Math.min(to - from, range.limit ?? Infinity);
    for (let i = 0; i < count; i++) {
      await Promise.resolve();
      this.#requireOpen();
      const row = rows[range.reverse === true ? to - 1 - i : from + i];
      if (row !== undefined) yield [copyBytes(row[0]), copyBytes(row[1])];
    }
  }

  /** There are no files. */
  async purge(): Promise<void> {}

  commit(operations: readonly RowOperation[], guard?: KvGuard): Promise<void> {
    const own = operations.map(copyOperation);
    const done = this.#queue.then(() => this.#commit(own, guard));
    this.#queue = done.catch(() => {});
    return done;
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    await this.#queue;
    this.#store.close();
  }

  async #commit(
    operations: readonly RowOperation[],
    guard: KvGuard | undefined,
  ): Promise<void> {
    this.#requireOpen();
    requireFit(operations, this.limits);
    if (guard !== undefined) {
      const found = find(this.#store.all(), guard.key);
      if (!isSameBytes(found, guard.value)) throw fencedError(this.name);
    }
    await this.#store.commit(operations, () => this.#requireOpen());
  }

  #requireOpen(): void {
    if (this.#isClosed) throw closedError(this.name);
  }
}

/** Returns the rows after applying the operations in order. */
function apply(
  rows: readonly KvRow[],
  operations: readonly RowOperation[],
): KvRow[] {
  const result = [...rows];
  for (const operation of operations) {
    const at = lowerBound(result, operation.key);
    const row = result[at];
    const exists = row !== undefined && isSameBytes(row[0], operation.key);
    const added: KvRow[] = operation.type === "set"
      ? [[operation.key, operation.value]]
      : [];
    result.splice(at, exists ? 1 : 0, ...added);
  }
  return result;
}

function find(
  rows: readonly KvRow[],
  key: Uint8Array,
): Uint8Array | undefined {
  const row = rows[lowerBound(rows, key)];
  return row !== undefined && isSameBytes(row[0], key) ? row[1] : undefined;
}

/** Returns the position of the first row whose key is not less than `key`. */
function lowerBound(rows: readonly KvRow[], key: Uint8Array): number {
  let low = 0;
  let high = rows.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    const row = rows[middle];
    if (row !== undefined && compareBytes(row[0], key) < 0) low = middle + 1;
    else high = middle;
  }
  return low;
}

function copyOperation(operation: RowOperation): RowOperation {
  const key = copyBytes(operation.key);
  return operation.type === "set"
    ? { type: "set", key, value: copyBytes(operation.value) }
    : { type: "delete", key };
}

/** Throws if a commit exceeds the limits, so that tests notice. */
function requireFit(
  operations: readonly RowOperation[],
  limits: KvLimits,
): void {
  let bytes = 0;
  for (const operation of operations) {
    const value = operation.type === "set" ? operation.value.length : 0;
    bytes += operation.key.length + value;
    if (operation.key.length > limits.keyBytes || value > limits.valueBytes) {
      throw new RangeError(
        `Cannot commit: a row has a key of ${operation.key.length} bytes and a value of ${value} bytes, expected at most ${limits.keyBytes} and ${limits.valueBytes}`,
      );
    }
  }
  if (operations.length <= limits.batchOps && bytes <= limits.batchBytes) {
    return;
  }
  throw new RangeError(
    `Cannot commit: there are ${operations.length} operations with ${bytes} bytes, expected at most ${limits.batchOps} operations with ${limits.batchBytes} bytes`,
  );
}
