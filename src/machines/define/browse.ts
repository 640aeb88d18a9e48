/**
 * Reads a store for operators. It runs no user code, so it also works on a backup
 * and under a refused release. The admin app decodes the rows.
 *
 * @module
 */
import { decodeOwnCbor } from "../../codec/cbor.ts";
import type { Term } from "../../core/types.ts";
import { copyBytes } from "../../util/bytes.ts";
import { noop } from "../../util/tasks.ts";
import { KEY_TABLES, KEYS } from "./idempotency.ts";
import type { Release } from "./releases/release.ts";
import { BoundTypes } from "./state/bound_types.ts";
import { type Index, rowKeyOf } from "./store/indexes.ts";
import { afterPrefix, type Bounds, decodeKey } from "./store/keys.ts";
import type { StoreRow } from "./store/records.ts";
import { FIELDS, type Store, type Tables } from "./store/store.ts";
import {
  decodeTimer,
  decodeTimerKey,
  isQuarantined,
  measureRetries,
  readAttempts,
  TIMER_TABLES,
  TIMERS,
} from "./timers/timer_table.ts";
import { countCrashes } from "./timers/timers.ts";

/** The query behind {@linkcode listTables}. */
export const LIST_TABLES = "$tables";
/** The query behind {@linkcode scanTable}. Its input is a {@linkcode PageRange}. */
export const SCAN_TABLE = "$scan";

/** With these limits, a page takes a few milliseconds to read and decode. */
export const MAX_PAGE_ROWS = 500;
const MAX_PAGE_BYTES = 128 << 10;

export interface TableSize {
  readonly name: string;
  readonly rowCount: number;
  /** The bytes that count toward the quota, including the indexes. */
  readonly bytes: number;
  /**
   * The indexes that the running release declares, even if it has yet to rename
   * the table.
   */
  readonly indexes?: { name: string; on: Index["on"][number][] }[] | undefined;
}

export interface PageRange extends Bounds {
  readonly table: string;
  /** With the name of an index, the bounds select its entries. */
  readonly index?: string | undefined;
  readonly limit: number;
  /** The current term, which tells running tasks from interrupted ones. */
  readonly term?: Term | undefined;
}

/** What an operator sees of a timer besides its row. */
export interface TimerStatus {
  /** Absent in a backup, or if the release does not define the name. */
  readonly kind: "timer" | "task" | undefined;
  readonly state: "waiting" | "running" | "quarantined";
  /** Includes the attempts that a leader did not finish. */
  readonly failures: number;
}

export interface StoredPage {
  readonly rows: readonly {
    key: string;
    row: StoreRow;
    status?: TimerStatus;
  }[];
  /** The position of the last row in the table or index. */
  readonly last: string;
  /** How many rows of the range follow. */
  readonly remaining: number;
  /** Describes the part of a prefix that has the wrong type, and so matches nothing. */
  readonly mismatch?: string | undefined;
}

/** @param declared Tables to list even if they are empty. */
export function listTables(
  store: Store,
  declared: readonly string[] = [],
): TableSize[] {
  const stored = store.names.filter((name) => !name.startsWith("$"));
  return [...new Set([...stored, ...declared].sort()), FIELDS, TIMERS, KEYS]
    .map((name) => ({
      name,
      rowCount: store.tree(name)?.size ?? 0,
      bytes: measureTable(store, name),
      indexes: indexesOf(store, name)
        ?.map(({ name, on }) => ({ name, on: [...on] })),
    }));
}

/** Timers and idempotency keys each span several internal tables. */
function measureTable(store: Store, name: string): number {
  const parts = [TIMER_TABLES, KEY_TABLES].find((tables) =>
    tables.includes(name)
  );
  let bytes = name === TIMERS ? measureRetries(store) : 0;
  for (const part of parts ?? [name]) {
    bytes += store.bytesOf(part) + (store.indexes(part)?.bytes ?? 0);
  }
  return bytes;
}

/** Hides the index of the timers, which is internal. */
function indexesOf(store: Tables, table: string): readonly Index[] | undefined {
  return table === TIMERS ? undefined : store.indexes(table)?.indexing.indexes;
}

/**
 * @param release Tells tasks from commands, because the store does not record
 * which a timer calls.
 */
export function scanTable(
  store: Tables,
  { from, index: name, limit, table, term, to }: PageRange,
  release?: Release,
): StoredPage {
  const index = indexesOf(store, table)?.find((index) => index.name === name);
  const tree = name === undefined
    ? store.tree(table)
    : index && store.indexes(table)?.entriesOf(index);
  const count = tree && from < to ? tree.rank(to) - tree.rank(from) : 0;
  if (tree && count === 0 && to === afterPrefix(from)) {
    const mismatch = new BoundTypes(undefined, index)
      .findMismatch(decodeKey(from), { tree: () => tree, peek: noop }, "bound");
    if (mismatch) return { rows: [], last: "", remaining: 0, mismatch };
  }
  const rows: StoredPage["rows"][number][] = [];
  let bytes = 0;
  let last = "";
  for (const [position, entry] of tree?.from(from) ?? []) {
    if (rows.length >= Math.min(count, limit, MAX_PAGE_ROWS)) break;
    const key = index ? rowKeyOf(index, position) : position;
    const { revision, value } = index
      ? store.get(table, key) as StoreRow
      : entry;
    bytes += key.length + value.length;
    if (bytes > MAX_PAGE_BYTES && rows.length > 0) break;
    const row = { revision, value: copyBytes(value) };
    rows.push(
      table === TIMERS
        ? { key, row, status: inspectTimer(store, key, row, release, term) }
        : { key, row },
    );
    last = position;
  }
  return { rows, last, remaining: count - rows.length };
}

function inspectTimer(
  store: Tables,
  key: string,
  row: StoreRow,
  release: Release | undefined,
  term: Term = Infinity,
): TimerStatus {
  const { dueAt, id } = decodeTimerKey(key);
  const { name, failures } = decodeTimer(decodeOwnCbor(row.value));
  const state = isQuarantined(store, [name, dueAt, id])
    ? "quarantined"
    : "waiting";
  const isTask = release?.tasks.has(name);
  if (!isTask && !release?.commands.has(name)) {
    return { kind: undefined, state, failures };
  }
  const attempts = readAttempts(store, id);
  const { count, term: lastTerm, suspension } = attempts;
  const isRunning = count > 0 && lastTerm >= term && suspension !== "storeFull";
  return {
    kind: isTask ? "task" : "timer",
    state: isTask && isRunning ? "running" : state,
    failures: failures + countCrashes(attempts, term),
  };
}
