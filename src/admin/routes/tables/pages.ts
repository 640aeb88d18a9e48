/**
 * Presents the stored rows of a defined machine as JSON.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { decodeOwnCbor } from "../../../codec/cbor.ts";
import { fromJson, toExactJson } from "../../../codec/json.ts";
import { messageOf } from "../../../contracts/errors.ts";
import type { Admit } from "../../../http/body_reader.ts";
import {
  MAX_PAGE_ROWS,
  type PageRange,
  type StoredPage,
  type TableSize,
} from "../../../machines/define/browse.ts";
import { KEYS } from "../../../machines/define/idempotency.ts";
import { computeEtag } from "../../../machines/define/releases/repair.ts";
import {
  addChecksum,
  type PositionScope,
  removeChecksum,
} from "../../../machines/define/state/position.ts";
import { toIndexBounds } from "../../../machines/define/state/table_index.ts";
import {
  ALL,
  type Bounds,
  decodeKey,
  encodeKey,
  only,
  successor,
  type TableKey,
  toBounds,
} from "../../../machines/define/store/keys.ts";
import type { StoreRow } from "../../../machines/define/store/records.ts";
import { FIELDS } from "../../../machines/define/store/store.ts";
import {
  decodeTimer,
  TIMERS,
} from "../../../machines/define/timers/timer_table.ts";
import { parseOrNull } from "../../../util/parse_json.ts";
import { badRequest, HttpError } from "../../http_error.ts";
import { type PageBody, type PageQuery, parseKeyText } from "./schemas.ts";

/** A running member, or a backup. */
export interface TableSource {
  list(): TableSize[] | Promise<TableSize[]>;
  scan(range: PageRange): StoredPage | Promise<StoredPage>;
}

interface Layout extends Pick<PageBody, "actions" | "columns"> {
  describe(
    key: TableKey,
    value: unknown,
    row: StoreRow,
  ): Record<string, unknown>;
}

const ROWS: Layout = {
  columns: ["key", "version", "value"],
  actions: ["set", "delete"],
  describe: (key, value, row) => ({
    key: toExactJson(key),
    value: toExactJson(value),
    version: row.revision,
    etag: computeEtag(row),
  }),
};

const LAYOUTS = new Map<string, Layout>().set(FIELDS, {
  columns: ["key", "value"],
  actions: ["set"],
  describe: ROWS.describe,
}).set(TIMERS, {
  columns: ["id", "due", "kind", "name", "state", "input", "failures", "error"],
  actions: ["retry", "cancel"],
  describe(key, timer) {
    const [dueAt, id] = key as [number, string];
    const { name, input: raw, error } = decodeTimer(timer);
    const input = raw === undefined ? raw : toExactJson(raw);
    // Unlike `toISOString`, this does not throw beyond the range of dates.
    const due = new Date(dueAt).toJSON();
    return { id, due, name, input, error };
  },
});

/** @throws {HttpError} 404 for an unknown table or index, and 400 for a malformed key or cursor. */
export async function readPage(
  source: TableSource,
  query: PageQuery,
  admit: Admit = (work) => Promise.resolve(work()),
): Promise<PageBody> {
  const { index, limit = MAX_PAGE_ROWS, table } = query;
  if (table === KEYS) {
    const message =
      `Cannot browse ${KEYS}: the keys are stored only as digests`;
    throw badRequest(message);
  }
  const tables = (await source.list()).filter(({ name }) => name !== KEYS);
  requireTable(tables.map(({ name }) => name), table);
  const { from, to } = index === undefined
    ? await findBounds(source, query)
    : await findIndexBounds(source, query, tables);
  const on = tables.find(({ name }) => name === table)?.indexes
    ?.find(({ name }) => name === index)?.on;
  const scope = [table, index, on, query.key, query.prefix ?? ""];
  // UTF-8 could not represent a key with a lone surrogate.
  const start = successor(readCursor(scope, query).toString("utf16le"));
  const range = { table, index, from: start > from ? start : from, to, limit };
  const { last, mismatch, remaining, rows } = await source.scan(range);
  if (mismatch !== undefined) {
    const message =
      `Cannot read ${table}: the prefix has the wrong type: ${mismatch}`;
    throw badRequest(message);
  }
  const { describe, ...layout } = LAYOUTS.get(table) ?? ROWS;
  const next = formatCursor(scope, Buffer.from(last, "utf16le"));
  return {
    ...layout,
    rows: await admit(() =>
      rows.map(({ key, row, status }) => ({
        ...describe(decodeKey(key), decodeOwnCbor(row.value), row),
        ...status,
      }))
    ),
    remaining,
    next: remaining > 0 ? next : undefined,
  };
}

export function formatCursor(scope: PositionScope, position: Buffer): string {
  return addChecksum(scope, position.toString("base64url"));
}

/**
 * Returns the position in the cursor `after`, which is empty for the first
 * page.
 *
 * @throws {HttpError} 400, unless `after` comes from a page of this scope.
 */
export function readCursor(
  scope: PositionScope,
  { after, table }: PageQuery,
): Buffer {
  const text = after ? removeChecksum(scope, after) : "";
  if (text !== undefined) return Buffer.from(text, "base64url");
  const message =
    `Cannot read ${table}: \`after\` must be the \`next\` cursor of an earlier page of the same query`;
  throw badRequest(message);
}

export function requireTable(names: string[], table: string): void {
  if (names.includes(table)) return;
  const expected = `expected one of ${names.join(", ")}`;
  throw new HttpError(
    404,
    "noSuchTable",
    `Cannot find the table ${table}: ${expected}`,
  );
}

async function findBounds(
  source: TableSource,
  { key, prefix = "", table }: PageQuery,
): Promise<Bounds> {
  if (key === undefined && prefix === "") return ALL;
  // Whether 12 means 12, "12" or [12] depends on the keys of the table.
  const { rows: [first] } = await source.scan({ table, ...ALL, limit: 1 });
  const sample = decodeKey(first?.key ?? "");
  const hasStrings = typeof [sample].flat()[0] === "string";
  const text = key ?? prefix;
  const readings = [() => parseKeyText(text, hasStrings), () => text];
  if (key === undefined) readings.push(() => parseList(text));
  return await findReading(source, { table }, readings, (json) => {
    const start = fromJson(json);
    if (key !== undefined) return only(encodeKey(start));
    const isPart = Array.isArray(sample) && !Array.isArray(start);
    return toBounds({ prefix: isPart ? [start] : start });
  });
}

async function findIndexBounds(
  source: TableSource,
  { index, key, prefix = "", table }: PageQuery,
  tables: TableSize[],
): Promise<Bounds> {
  const id = `${table}.${index}`;
  const { indexes = [] } = tables.find(({ name }) => name === table) ?? {};
  const found = indexes.find(({ name }) => name === index);
  if (found === undefined) {
    const why = indexes.length === 0
      ? "this member's release has no index for the table as it is stored"
      : `expected one of ${indexes.map(({ name }) => name).join(", ")}`;
    throw new HttpError(
      404,
      "noSuchIndex",
      `Cannot find the index ${id}: ${why}`,
    );
  }
  if (key !== undefined) {
    throw badRequest(`Cannot use the index ${id} with a key: use a prefix`);
  }
  if (prefix === "") return ALL;
  // Whether 12 means 12 or "12" depends on the first values of the index.
  const strings = toIndexBounds({ id, ...found }, { from: [""] });
  const { rows } = await source.scan({ table, index, ...strings, limit: 1 });
  const asList = () => parseList(prefix);
  const hasStrings = rows.length > 0;
  const readings = hasStrings
    ? [() => parseKeyText(prefix, hasStrings), () => prefix, asList]
    : [asList];
  return await findReading(
    source,
    { table, index },
    readings,
    (json) =>
      toIndexBounds({ id, ...found }, { prefix: [fromJson(json)].flat() }),
  );
}

/** Parses a JSON array whose brackets and quotes are optional, as in `ready, 3`. */
function parseList(text: string): unknown {
  const items = text.trim().replace(/^\[(.*)\]$/s, "$1").replace(
    /"(?:\\.|[^"\\])*"?|[^\s,][^,]*/g,
    (item) =>
      parseOrNull(`[${item}]`) === null ? JSON.stringify(item.trim()) : item,
  );
  return parseKeyText(`[${items}]`);
}

/**
 * Text such as `[1]` may be JSON or a string, so the stored rows decide. Returns
 * the bounds of the first reading that selects a row, or else of the first one.
 */
async function findReading(
  source: TableSource,
  scope: Pick<PageRange, "table" | "index">,
  readings: readonly (() => unknown)[],
  select: (json: unknown) => Bounds,
): Promise<Bounds> {
  for (const read of readings) {
    let bounds: Bounds;
    try {
      bounds = select(read());
    } catch {
      continue;
    }
    const { rows } = await source.scan({ ...scope, ...bounds, limit: 1 });
    if (rows.length > 0) return bounds;
  }
  return parseOrRefuse(() => select(readings[0]?.()));
}

/** @throws {HttpError} 400, if `parse` throws. */
export function parseOrRefuse<T>(parse: () => T): T {
  try {
    return parse();
  } catch (error) {
    throw badRequest(messageOf(error));
  }
}
