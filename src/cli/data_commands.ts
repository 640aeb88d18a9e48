/**
 * The commands that show and repair a group's tables.
 *
 * @module
 */
import * as z from "zod";
import {
  callResultSchema,
  type PageBody,
  pageSchema,
  parseKeyText,
  type TableReader,
  tablesSchema,
} from "../admin/routes/tables/schemas.ts";
import { parseJsonText } from "../codec/kinds/json.ts";
import { messageOf } from "../contracts/errors.ts";
import { clip } from "../util/clip.ts";
import { formatBytes } from "../util/format_bytes.ts";
import { escapeControls } from "../util/log.ts";
import { parseOrNull } from "../util/parse_json.ts";
import { formatCommandLine, quoteWords } from "../util/quote_words.ts";
import { isInstance } from "../util/realm.ts";
import type { Invocation } from "./command.ts";
import { type CliExitCode, EXIT, ExitError, usage } from "./exit.ts";
import { formatTable } from "./output.ts";
import { isUsageError, jsonPost, ResponseError } from "./servers.ts";

const DEFAULT_ROWS = 50;
const MAX_CELL_LENGTH = 200;

/** `data [TABLE]` */
export async function showData(call: Invocation): Promise<CliExitCode> {
  const [table] = call.args;
  const has = (flag: string) => call.flags.has(flag);
  if (table === undefined && ["key", "prefix", "index"].some(has)) {
    throw usage("Cannot select rows: TABLE is missing");
  }
  if (has("index") && has("backup")) {
    throw usage(
      "Cannot use --index with --backup: a backup has no indexes, because each member derives them",
    );
  }
  const reader = await openReader(call);
  if (table !== undefined) {
    return await (has("key") ? printRow : printRows)(call, reader, table);
  }
  const all = await reader.list();
  const tables = all.map(({ bytes, indexes, isCapped, name, rowCount }) => ({
    table: name,
    rows: isCapped ? `${rowCount}+` : rowCount,
    bytes,
    indexes: indexes?.map((index) => index.name),
  }));
  const hasFields = all.some(({ name, rowCount }) =>
    name === "$fields" && rowCount !== 0
  );
  if (call.form === "json") {
    call.io.out(tables.map((table) => JSON.stringify(table)));
  } else {
    const rows = tables.map((table) => ({
      ...table,
      size: table.bytes === undefined ? undefined : formatBytes(table.bytes),
    }));
    const extra = (["size", "indexes"] as const)
      .filter((column) => rows.some((row) => row[column]));
    call.io.out(formatRows(["table", "rows", ...extra], rows));
    if (hasFields) call.io.out("");
  }
  return hasFields ? await printRows(call, reader, "$fields") : EXIT.ok;
}

/** `timers` */
export async function showTimers(call: Invocation): Promise<CliExitCode> {
  return await printRows(call, await openReader(call), "$timers");
}

/** `row set` and `row delete` */
export async function repairRow(call: Invocation): Promise<CliExitCode> {
  const [table = "", text = "", json] = call.args;
  const [etag, value] = [call.required("expect"), parseJson(json)];
  const key = await findKey(call, table, text);
  return await sendRepair(call, { table, key, etag, value });
}

/** Returns the key that `data --key` finds, because 12 may mean 12 or "12". */
async function findKey(
  call: Invocation,
  table: string,
  text: string,
): Promise<unknown> {
  if (typeof (parseOrNull(text) ?? "") === "string") return parseKey(text);
  const reader = await openReader(call);
  const page = await reader.page({ table, key: text }).catch((error) => {
    // The repair has a better message for a wrong table or key.
    if (!(error instanceof ResponseError) || error.status >= 500) throw error;
  });
  return page?.rows[0]?.key ?? parseKey(text);
}

/** `timers retry` and `timers cancel` */
export function repairTimer(call: Invocation): Promise<CliExitCode> {
  return sendRepair(call, { id: call.args[0] });
}

/** `release accept` */
export function acceptRelease(call: Invocation): Promise<CliExitCode> {
  return sendRepair(call, { release: call.args[0] });
}

/** `call NAME [JSON]` */
export async function runCall(call: Invocation): Promise<CliExitCode> {
  const [name, input] = call.args;
  const [kind, caller] = [call.flags.get("kind"), call.flags.get("caller")];
  const { servers } = call;
  const request = { name, kind, caller, input: parseJson(input) };
  const send = (key?: string) =>
    servers.read("/data/call", callResultSchema, jsonPost(request, key));
  const given = call.flags.get("idempotency-key");
  if (given === "") throw usage("Cannot call: --idempotency-key is empty");
  const key = given ?? crypto.randomUUID();
  const body = await send(key).catch((error) => {
    if (isUsageError(error)) throw error;
    if (!(error instanceof ResponseError) || error.isOutcomeUnknown) {
      throw adviseRetry(error, key);
    }
    // An operator must be able to act when the application has used up the room
    // for keys. A new key has no earlier attempt to protect.
    if (error.code === "tooManyKeys" && given === undefined) return send();
    throw error;
  });
  const { result } = body;
  const absent = body.kind === "query" ? "undefined" : "done";
  call.print(
    { result },
    result === undefined ? [absent] : formatJson(result, 2),
  );
  return EXIT.ok;
}

/** Adds the key that makes a retry safe to the error of a call. */
function adviseRetry(error: unknown, key: string): ExitError {
  const message = `${
    messageOf(error)
  }. To retry a command without running it twice, add ${
    quoteWords([`--idempotency-key=${key}`])
  }`;
  const known = error instanceof ExitError ? JSON.parse(error.json).error : {};
  const fields = { ...known, message, idempotencyKey: key };
  return new ExitError(EXIT.failed, message, error, fields);
}

async function sendRepair(
  call: Invocation,
  target: object,
): Promise<CliExitCode> {
  const [, action] = call.name.split(" ");
  const body = await call.servers.read(
    "/data/repair",
    z.object({ index: z.int() }),
    jsonPost({ action, ...target }),
  );
  call.print(body, [`committed as entry ${body.index}`]);
  return EXIT.ok;
}

async function openReader(call: Invocation): Promise<TableReader> {
  const file = call.flags.get("backup");
  if (file === undefined) {
    return {
      list: async () => (await call.servers.read("/data", tablesSchema)).tables,
      page(query) {
        const given = Object.entries(query).flatMap(([name, value]) =>
          value === undefined ? [] : [[name, `${value}`]]
        );
        const path = `/data/rows?${new URLSearchParams(given)}`;
        return call.servers.read(path, pageSchema);
      },
    };
  }
  const { openBackup } = await import(
    "../admin/routes/tables/open_backup.ts"
  );
  const { readPage } = await import("../admin/routes/tables/pages.ts");
  const fail = (error: unknown) => {
    throw new ExitError(EXIT.failed, messageOf(error), error);
  };
  const source = await openBackup(file, call.flags.get("group")).catch(fail);
  return {
    list: async () => await source.list(),
    page: (query) => readPage(source, query).catch(fail),
  };
}

async function printRows(
  call: Invocation,
  reader: TableReader,
  table: string,
): Promise<CliExitCode> {
  const isJson = call.form === "json";
  const [index, prefix] = [call.flags.get("index"), call.flags.get("prefix")];
  let limit = call.number("limit") ??
    (isJson ? Number.MAX_SAFE_INTEGER : DEFAULT_ROWS);
  const rows: PageBody["rows"] = [];
  let page: PageBody | undefined;
  do {
    page = await reader.page({
      table,
      index,
      prefix,
      limit,
      after: page?.next,
    });
    limit -= page.rows.length;
    if (isJson) {
      const lines = page.rows.map((row) => JSON.stringify(row));
      if (!await call.io.stream(lines)) break;
    } else rows.push(...page.rows);
  } while (page.next !== undefined && limit > 0);
  if (isJson) return EXIT.ok;
  call.io.out(formatRows(page.columns, rows));
  if (page.remaining > 0) {
    const count = `${page.remaining}${page.isCapped ? "+" : ""}`;
    call.io.out(`${count} more: use --limit, or --json for all`);
  }
  return EXIT.ok;
}

async function printRow(
  call: Invocation,
  reader: TableReader,
  table: string,
): Promise<CliExitCode> {
  const { flags, form, io } = call;
  const key = call.required("key");
  const index = flags.get("index");
  const { actions, rows: [row] } = await reader.page({ table, index, key });
  if (row === undefined) {
    throw new ExitError(EXIT.failed, `Cannot find the key ${key} in ${table}`);
  }
  io.out(formatJson(row, form === "json" ? 0 : 2));
  if (form === "json" || flags.has("backup") || !actions.includes("set")) {
    return EXIT.ok;
  }
  const kept = [...flags].filter(([name]) =>
    !/^(key|limit|prefix)$/.test(name)
  );
  const target = [table, escapeControls(JSON.stringify(row.key))];
  const format = (command: string) =>
    formatCommandLine(command, target, {
      ...Object.fromEntries(kept),
      expect: `${row.etag}`,
    });
  io.out("");
  io.out(`To correct its value: ${format("row set")} JSON`);
  if (actions.includes("delete")) {
    io.out(`To delete it:         ${format("row delete")}`);
  }
  return EXIT.ok;
}

export function formatCell(column: string, cell: unknown): string {
  if (cell === undefined) return "";
  // Only the application's own values need quotes to show their type.
  const isText = typeof cell === "string" &&
    !/^(key|value|input)$/.test(column);
  const text = isText ? cell : JSON.stringify(cell);
  return text.length > MAX_CELL_LENGTH
    ? `${clip(text, MAX_CELL_LENGTH)}…`
    : text;
}

function formatRows(columns: string[], rows: PageBody["rows"]): string[] {
  return formatTable([
    columns.map((name) => formatCell("", name).toUpperCase()),
    ...rows.map((row) => columns.map((name) => formatCell(name, row[name]))),
  ]);
}

function formatJson(json: unknown, indent: number): string[] {
  return JSON.stringify(json, null, indent).split("\n");
}

function parseKey(text: string): unknown {
  try {
    return parseKeyText(text);
  } catch (error) {
    throw usage(messageOf(error));
  }
}

function parseJson(text: string | undefined): unknown {
  try {
    return text === undefined ? undefined : parseJsonText(text);
  } catch (error) {
    const isMalformed = isInstance(error, SyntaxError);
    const hint = isMalformed ? `. Quote a string as '"text"'` : "";
    throw usage(
      `Cannot use JSON: ${messageOf(error)}${hint}`,
    );
  }
}
