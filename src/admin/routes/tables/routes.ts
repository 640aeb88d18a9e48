/**
 * The routes that show and repair the data of a defined machine or a database.
 *
 * @module
 */
import type { OpenAPIHono } from "@hono/zod-openapi";
import type { Context } from "hono";
import * as z from "zod";
import { fromJson, toExactJson } from "../../../codec/json.ts";
import { IF_VALID } from "../../../codec/options.ts";
import { copyError, isRaftError } from "../../../contracts/errors.ts";
import {
  HandlerBugError,
  HandlerError,
  MAX_CALLER_LENGTH,
  type Reply,
  unwrapReply,
} from "../../../contracts/named_calls.ts";
import type { SqlOutput } from "../../../contracts/sql_access.ts";
import type { AnyDefinedGroup, AnyGroup } from "../../../host/raft_group.ts";
import {
  LIST_TABLES,
  SCAN_TABLE,
  type TableSize,
} from "../../../machines/define/browse.ts";
import { REPAIR } from "../../../machines/define/calls.ts";
import { RELEASE_ID } from "../../../machines/define/state/fingerprint.ts";
import { clip } from "../../../util/clip.ts";
import { nameGroup } from "../../../util/group_selector.ts";
import {
  nameOption,
  partsOf,
  phrase,
  phraseRefusal,
} from "../../../util/phrase.ts";
import { audit, identify } from "../../http/audit.ts";
import {
  findDatabase,
  hasTables,
  type HostView,
} from "../../cluster/host_view.ts";
import { type Parts, resolveGroup } from "../member_routes.ts";
import {
  json,
  keyOption,
  NO_PARAMETERS,
  post,
  readText,
  returns,
  route,
  writeHeaders,
} from "../../http/route.ts";
import { badRequest, HttpError, requireQuorum } from "../../http_error.ts";
import { parseOrRefuse, readPage, type TableSource } from "./pages.ts";
import {
  callResultSchema,
  pageQuery,
  pageSchema,
  sqlOutputSchema,
  type TableReader,
  tablesSchema,
} from "./schemas.ts";
import { readSqlTables } from "./sql_tables.ts";

/** Limits a repaired row, and the input of a call, as JSON. */
export const MAX_BODY_BYTES = 4 << 20;
export const MAX_SQL_BYTES = 128 << 20;
const REPAIR_STATUS = new Map([["rowChanged", 409], ["noSuchTimer", 404]]);

const required = z.unknown().refine(
  (value) => value !== undefined,
  "is missing",
);
const row = { table: z.string(), key: required, etag: z.string() };
const repairSchema = z.discriminatedUnion("action", [
  z.strictObject({ action: z.literal("set"), ...row, value: required }),
  z.strictObject({ action: z.literal("delete"), ...row }),
  z.strictObject({ action: z.enum(["retry", "cancel"]), id: z.string() }),
  z.strictObject({
    action: z.literal("accept"),
    release: z.string().regex(
      RELEASE_ID,
      "expected the release ID from the error message",
    ),
  }),
]);

const callSchema = z.strictObject({
  name: z.string(),
  kind: z.enum(["command", "query"]).optional(),
  input: z.unknown().optional(),
  caller: z.string().min(1, IF_VALID).max(MAX_CALLER_LENGTH, IF_VALID)
    .optional(),
});

export function addDataRoutes(app: OpenAPIHono, parts: Parts): void {
  addReadRoutes(app, parts);
  addRepairRoute(app, parts);
  addCallRoute(app, parts);
  addSqlRoute(app, parts);
}

function findMember(context: Context, view: HostView): AnyDefinedGroup {
  const member = view.get(resolveGroup(context, view));
  if (hasTables(member)) return member;
  const name = view.nameOf(member.group);
  const reason = view.catalog?.member.group === member.group
    ? "it is the catalog, which has no tables"
    : "its machine is not from defineMachine()";
  const message = `Cannot use ${nameGroup(name)}: ${reason}`;
  throw new HttpError(404, "noTables", message);
}

function addReadRoutes(app: OpenAPIHono, parts: Parts): void {
  const { bodies, guard, settings: { timeoutMs }, view } = parts;
  const openReader = (context: Context): TableReader => {
    const db = findDatabase(view.get(resolveGroup(context, view)));
    if (db !== undefined) return readSqlTables(db, timeoutMs);
    const member = findMember(context, view);
    const ask = async <T>(name: string, input?: unknown) =>
      unwrapReply(await member.read({ name, input }, { timeoutMs })) as T;
    const list = () => ask<TableSize[]>(LIST_TABLES);
    const source: TableSource = {
      list,
      scan: (query) =>
        ask(SCAN_TABLE, { ...query, term: member.status().term }),
    };
    return { list, page: (query) => readPage(source, query, bodies.admit) };
  };
  app.openapi({
    ...route("get", "/data", guard, "operate"),
    summary: "Lists the tables, indexes, commands and queries of a group",
    responses: returns(tablesSchema),
  }, async (c) => {
    const member = view.get(resolveGroup(c, view)) as AnyDefinedGroup;
    return c.json({
      tables: await openReader(c).list(),
      commands: Object.keys(member.commands),
      queries: Object.keys(member.queries),
    }, 200);
  });
  app.openapi({
    ...route("get", "/data/rows", guard, "operate"),
    summary:
      "Returns a page of a table, `$fields` or `$timers`. With `index`, rows are in index order, and `prefix` matches the leading values. `limit` is a maximum: while `remaining` is above 0, pass `next` as `after`",
    request: { query: pageQuery },
    responses: returns(pageSchema),
  }, async (c) => {
    const page = await openReader(c).page(c.req.valid("query"));
    return await bodies.admit(() => c.json(page, 200));
  });
}

function addRepairRoute(app: OpenAPIHono, parts: Parts): void {
  const { bodies, settings: { timeoutMs }, view } = parts;
  app.openapi({
    ...post("/data/repair", parts, MAX_BODY_BYTES),
    summary:
      "Sets or deletes a row if it still has this `etag`, retries or cancels a timer, or accepts a release",
    request: { ...NO_PARAMETERS, body: json(repairSchema, "The repair") },
    responses: returns(z.object({ index: z.int() })),
  }, async (c) => {
    const member = findMember(c, view);
    const repair = c.req.valid("json");
    if ("release" in repair) assertNamed(member, repair.release);
    const input = await bodies.admit(() =>
      parseOrRefuse(() => fromJson(repair))
    );
    const target = "id" in repair
      ? `timer ${repair.id}`
      : "release" in repair
      ? `release ${repair.release}`
      : `state.${repair.table}[${JSON.stringify(repair.key)}]`;
    const index = await audit(
      c,
      member,
      `${repair.action} ${target}`,
      async () => {
        const call = { name: REPAIR, input, caller: identify(c) };
        const { index, result } = await member.propose(call, { timeoutMs });
        const { error } = result as Reply;
        if (error === undefined) return index;
        const code = `${error.code}`;
        const status = REPAIR_STATUS.get(code) ?? 422;
        throw new HttpError(status, code, error.message);
      },
    );
    return c.json({ index }, 200);
  });
}

function addCallRoute(app: OpenAPIHono, parts: Parts): void {
  const { bodies, settings: { timeoutMs }, view } = parts;
  app.openapi({
    ...post("/data/call", parts, MAX_BODY_BYTES),
    summary:
      "Runs a command or query, on behalf of `caller` if given. Set `kind` if the name is ambiguous",
    request: {
      ...NO_PARAMETERS,
      headers: writeHeaders,
      body: json(callSchema, "The call"),
    },
    responses: returns(callResultSchema),
  }, async (c) => {
    const member = findMember(c, view);
    const call = c.req.valid("json");
    const input = await bodies.admit(() =>
      parseOrRefuse(() => fromJson(call.input))
    );
    const methods = findMethods(member, call);
    const isCommand = methods === member.commands;
    const { caller, name } = call;
    const options = {
      timeoutMs,
      ...caller !== undefined && { caller },
      ...isCommand && keyOption(c.req.valid("header")),
    };
    const run = (): Promise<unknown> =>
      bodies.admit(() => Reflect.get(methods, name)(input, options))
        .catch(isCommand ? refuseCall : refuseQuery);
    const action = caller === undefined
      ? `call ${name}`
      : `call ${name} as ${JSON.stringify(caller)}`;
    const result = isCommand
      ? await audit(c, member, action, run)
      : caller === undefined
      ? await run()
      : await audit(c, member, action, run, "operatorRead");
    const kind = isCommand ? "command" : "query";
    return await bodies.admit(() =>
      c.json({ kind, result: toOptionalJson(result) } as const, 200)
    );
  });
}

/**
 * Rejects a release ID that differs from the one in this member's own refusal,
 * because the ID is probably mistyped.
 */
function assertNamed(member: AnyGroup, release: string): void {
  const problem = phraseRefusal(member.status().versions);
  const isNamed = partsOf(problem).some(({ command }) =>
    command?.[0] === "release accept" && command[1][0] === release
  );
  if (problem === "" || isNamed) return;
  const message =
    phrase`Cannot accept ${release}: member ${member.id} has not refused a release with this ID (${problem})`;
  throw new HttpError(422, "invalidRepair", message);
}

function addSqlRoute(
  app: OpenAPIHono,
  { bodies, guard, settings, view }: Parts,
): void {
  app.openapi({
    // Parsing a large script as JSON would block the member.
    ...route("post", "/sql", guard, "operate"),
    summary: "Runs the body, which is plain SQL, as one transaction",
    responses: returns(sqlOutputSchema),
  }, async (c) => {
    const member = view.get(resolveGroup(c, view));
    const db = findDatabase(member);
    if (db === undefined) {
      const name = view.nameOf(member.group);
      const message = `Cannot run SQL: ${
        nameGroup(name)
      } is not from openDatabase()`;
      throw new HttpError(404, "noTables", message);
    }
    const sql = await readText(bodies, c.req, MAX_SQL_BYTES);
    // The client may have held back the body until its token was revoked.
    guard.check(c.req, "operate");
    const write = async () => {
      await requireQuorum(member, "run SQL", settings.timeoutMs);
      return await db.runScript(sql, c.req.raw.signal).catch(refuseSql);
    };
    const output = await db.query(sql, settings.timeoutMs).catch(refuseSql) ??
      await audit(c, member, `run ${sql.length} characters of SQL`, write);
    return await bodies.admit(() =>
      c.json(toExactJson(output) as SqlOutput, 200)
    );
  });
}

function refuseSql(error: Error & { code?: string }): never {
  if (!/^(?:Sql|Type|Range)Error$/.test(error.name)) throw error;
  // SQLite quotes an unterminated string up to the end of the script.
  throw new HttpError(
    422,
    error.code ?? "badRequest",
    clip(error.message, 1_000),
  );
}

function findMethods(
  { commands, queries }: AnyDefinedGroup,
  { kind, name }: z.infer<typeof callSchema>,
): object {
  const all = kind
    ? [kind === "query" ? queries : commands]
    : [queries, commands];
  const [found, other] = all.filter((methods) => Object.hasOwn(methods, name));
  if (found !== undefined && other === undefined) return found;
  const reason = found === undefined
    ? `expected one of ${all.flatMap(Object.keys).join(", ")}`
    : phrase`it is both a command and a query, so set ${nameOption("kind")}`;
  throw badRequest(phrase`Cannot call ${name}: ${reason}`);
}

function refuseCall(error: unknown): never {
  const isBug = error instanceof HandlerBugError;
  if (!isBug && !(error instanceof HandlerError)) throw error;
  const message = `The handler threw ${error.code}: ${error.message}`;
  if (isBug) throw new HttpError(422, "handlerBug", message);
  const details = { data: toOptionalJson(error.data) };
  throw new HttpError(422, "handlerError", message, { details });
}

function toOptionalJson(value: unknown): unknown {
  return value === undefined ? undefined : toExactJson(value);
}

/** A query changes nothing, so its outcome is never unknown. */
function refuseQuery(error: unknown): never {
  if (!isRaftError(error)) return refuseCall(error);
  throw copyError(error, { outcome: "notAppended" });
}
