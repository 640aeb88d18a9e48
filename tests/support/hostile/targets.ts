/**
 * A valid call of everything that takes a caller's values, for tests to vary. The
 * members run in this process, with a log and an open dashboard, so that the
 * measured time includes both.
 *
 * @module
 */
import type { Hono } from "hono";
import * as z from "zod";
import { createApp } from "../../../examples/kv/app.ts";
import type { Settings } from "../../../examples/kv/settings.ts";
import { defineMachine, HandlerError, RaftHost, Table } from "../../../mod.ts";
import { adminApp } from "../../../src/admin/mod.ts";
import { startCatalog } from "../../../src/catalog/mod.ts";
import { toJson } from "../../../src/codec/json.ts";
import { splitSql } from "../../../src/codec/sql_text.ts";
import { type KvCommand, KvMachine } from "../../../src/machines/kv/mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { MemoryNetwork, MemoryStorage } from "../../../src/testing/mod.ts";
import { redactUrls } from "../../../src/util/redact.ts";
import { noop } from "../../../src/util/tasks.ts";
import { type Shape, TEXTS, times } from "./values.ts";

export interface Target {
  readonly name: string;
  /** Each part of it is replaced by each of the `shapes`. */
  readonly sample: unknown;
  readonly shapes?: Record<string, Shape>;
  /** Whole arguments, for costs that depend on several parts at once. */
  readonly crafted?: Record<string, Shape>;
  /** Throws or rejects if the call is refused. */
  run(argument: unknown): unknown;
}

function target<T>(name: string, sample: T, run: (it: T) => unknown): Target {
  return { name, sample, run };
}

const ADDRESS = "member:1";
const TOKEN = "the-token-of-a-member-under-attack";
const HEADERS = {
  "authorization": `Bearer ${TOKEN}`,
  "content-type": "application/json",
};

const hostOptions = () => ({
  storage: new MemoryStorage(),
  transport: new MemoryNetwork().transport(),
  log: { error: noop, warn: noop, info: noop },
});

const scores = z.record(z.string(), z.record(z.string(), z.int()));
const sized = z.object({
  text: z.string().max(9),
  list: z.array(z.int()).min(1),
});

const newMachine = defineMachine({
  state: {
    field: null as unknown,
    rows: new Table({
      key: z.tuple([z.string()]),
      row: z.object({ name: z.string(), data: z.unknown().optional() }),
      indexes: { byName: { on: ["name"] } },
    }),
  },
  event: z.unknown(),
  commands: {
    invoke: {
      input: z.tuple([z.string(), z.array(z.unknown())]),
      run(state, [name, args], ctx) {
        const table = state.rows;
        table.clear();
        table.set(["a"], { name: "a" });
        const [owner = "", method = ""] = name.split(".");
        const owners = { table, index: table.index("byName"), ctx };
        const result = Reflect.get(owners, owner)[method](...args);
        if (result?.next) Array.from(result);
      },
    },
    position: {
      run(state) {
        for (const key of ["a", "b"]) state.rows.set([key], { name: "a" });
        return state.rows.index("byName").page({ ...RANGE, limit: 1 }).next;
      },
    },
    store: { input: z.unknown(), run: (state, it) => state.field = it },
    zod: { input: scores, run: noop },
    sized: { input: sized, run: noop },
    standard: { input: { "~standard": scores["~standard"] }, run: noop },
    fail: {
      input: z.any(),
      run(_, { bug, code, data, message }) {
        if (bug) throw new Error(bug);
        if (code || message || data) {
          throw new HandlerError(code || "no", message, data);
        }
      },
    },
  },
  queries: {
    echo: { input: z.unknown(), run: (_, input) => input },
    cursor: (_state, _: void, { cursor }) => cursor,
  },
});

const RANGE = { prefix: ["a"], from: ["a"], to: ["b"] } as const;
const SCANS = ["count", "first", "last", "entries", "keys", "values"];

type MethodCall = [name: string, ...args: unknown[]];

/** An index accepts only a `position` that one of its pages has returned. */
const methodCalls = (position: unknown): MethodCall[] => [
  ["table.get", ["a"]],
  ["table.has", ["a"]],
  ["table.set", ["a"], { name: "a", data: 1 }],
  ["table.delete", ["a"]],
  ["table.deleteRange", RANGE],
  ["table.index", "byName"],
  ["table.entries", { offset: 0, limit: 1, reverse: true }],
  ["index.get", "a"],
  ...SCANS.flatMap((scan): MethodCall[] => [
    [`table.${scan}`, { ...RANGE, after: ["a"] }],
    [`index.${scan}`, { ...RANGE, after: position }],
  ]),
  ["ctx.emit", 1],
  ["ctx.after", 0, "store", 1],
  ["ctx.cancel", "a"],
];

/** A `*` in the path takes the generated values. */
type Route = [line: string, parts?: Parts, status?: number];

interface Parts {
  readonly param?: string;
  readonly query?: Record<string, string>;
  readonly headers?: Record<string, string>;
  readonly body?: unknown;
}

const BROWSER = {
  ...HEADERS,
  "host": "localhost",
  "origin": "http://localhost",
  "accept": "*/*",
  "accept-encoding": "gzip",
};
const CALL = { name: "store", input: 1 };
const ECHO = { name: "echo", input: 1 };
const SIZED = { name: "sized", input: { text: "a", list: [1] } };
const PEER = { id: 1, address: ADDRESS };
const ROW = { table: "rows", key: ["z"], etag: "a", value: { name: "a" } };

const rpcRoutes = (cursor: string): Route[] => [
  ["POST /v1", { headers: BROWSER, body: { ...CALL, timeoutMs: 9_000 } }],
  ["POST /v1", { headers: { "idempotency-key": "b" }, body: CALL }],
  ["POST /v1", { body: { ...ECHO, consistency: "stale", hints: {} } }],
  ["POST /v1", { body: SIZED }],
  ["POST /v1", { body: { type: "query", calls: [ECHO] } }],
  ["POST /v1", { body: { type: "live", calls: [{ ...ECHO, seen: "a" }] } }],
  ["POST /v1", {
    body: {
      type: "command",
      calls: [{ ...CALL, idempotencyKey: "c" }],
      once: { nonce: "a", afterIndex: 1 },
      order: { first: 2, after: 1, afterMs: 0 },
    },
  }],
  ["GET /v1", { query: { after: cursor } }],
  ["GET /v1", { headers: { "last-event-id": cursor } }],
];

const ADMIN_ROUTES: Route[] = [
  ["GET /*", { param: "status", headers: BROWSER }],
  ["GET /", { headers: BROWSER }],
  ["GET /groups/*/readyz", { param: "1", query: { groups: "all" } }],
  ["GET /backup", { query: { consistency: "stale" } }],
  ["POST /snapshot", { query: { member: "1" } }],
  ["POST /leader", { body: { to: 1 } }],
  ["POST /members", { body: { admit: "no address" } }, 400],
  ["POST /members", {
    body: { add: [{ ...PEER, id: 2 }], update: [PEER], remove: [3], expect: 9 },
  }, 409],
  ["DELETE /clients/*", { param: "a" }],
  ["GET /data/rows", { query: { table: "rows", key: "a", limit: "1" } }],
  ["GET /data/rows", { query: { table: "rows", prefix: "a", after: "" } }],
  ["GET /data/rows", {
    query: { table: "rows", index: "byName", prefix: "a" },
  }],
  ["POST /data/repair", { body: { action: "set", ...ROW } }, 409],
  ["POST /data/repair", { body: { action: "cancel", id: "a" } }, 404],
  ["POST /data/call", { body: { ...CALL, kind: "command", caller: "a" } }],
  ["POST /data/call", { body: SIZED }],
];

const KV_ROUTES: Route[] = [
  ["PUT /kv/*", { param: "a", headers: BROWSER, body: "a" }],
  ["PUT /kv/a", { headers: { "idempotency-key": "a/1" } }],
  ["PUT /kv/a", { query: { lease: "99999", forward: "no" } }, 404],
  ["GET /kv/*", { param: "a", query: { consistency: "stale" } }],
  ["DELETE /kv/*", { param: "z", headers: { "if-match": '"1"' } }, 412],
  ["GET /kv", { query: { prefix: "a", after: "a", limit: "1" } }],
  ["GET /watch", { query: { prefix: "a", from: "0" } }],
  ["POST /txn", {
    body: { if: [{ key: "a", value: "" }], then: [{ put: "a", value: "" }] },
  }],
  ["POST /leases", { body: { ttlMs: 1_000 } }, 201],
  ["DELETE /leases/*", { param: "99999" }, 404],
  ["POST /clusters", { body: { clusterId: 1 } }],
  ["PUT /cluster/*", { param: "1", query: { key: "a", value: "a" } }],
  ["POST /groups", { body: { group: "a" } }, 201],
  ["DELETE /groups/*", { param: "a" }],
];

/** Bytes are sent as they are. */
function encode(body: unknown): BodyInit {
  return body instanceof Uint8Array
    ? body.slice()
    : JSON.stringify(toJson(body));
}

function routeTargets(name: string, app: Hono, routes: Route[]): Target[] {
  return routes.flatMap(([line, parts = {}, status = 200]) => {
    const [method = "", path = ""] = line.split(" ");
    const send = async (changed: Parts) => {
      const { body, headers, param = "", query } = { ...parts, ...changed };
      const url = path.replace("*", encodeURIComponent(param));
      const response = await app.request(
        `${url}?${new URLSearchParams(query)}`,
        {
          method,
          headers: { ...HEADERS, ...headers },
          body: body === undefined ? null : encode(body),
        },
      );
      const isStream = response.headers.get("content-type")?.includes("event");
      const text = await (isStream ? response.body?.cancel() : response.text());
      if (response.status === status) return;
      throw new Error(`${line} got ${response.status} ${text}`);
    };
    return Object.entries(parts).map(([part, sample]) => ({
      ...part === "query" || part === "headers"
        ? target("", sample, (it) => send({ [part]: it }))
        : target("", { [part]: sample }, send),
      ...part !== "body" && { shapes: TEXTS },
      name: `${name} ${line} (${part})`,
    }));
  });
}

async function machineTargets(stack: AsyncDisposableStack): Promise<Target[]> {
  const member = await startMember({
    ...hostOptions(),
    id: 1,
    members: [ADDRESS],
    machine: newMachine(),
  });
  stack.defer(() => member.stop());
  await member.ready;
  const { commands, queries } = member;
  const admin = adminApp(member, { token: TOKEN });
  const rpc = rpcApp(member, {
    expose: ["store", "sized", "echo", "$watch"],
    authorize: ({ request }) => request.headers.get("authorization"),
  });
  const { body } = await admin.request("/dashboard/stream", {
    headers: HEADERS,
  });
  body?.pipeTo(new WritableStream()).catch(noop);
  return [
    ...routeTargets("rpc", rpc, rpcRoutes(await queries.cursor())),
    ...methodCalls(await commands.position()).map(([name, ...args]) =>
      target(name, args, (it) => commands.invoke([name, it]))
    ),
    target("field", { value: 1 }, (it) => commands.store(it.value)),
    target(
      "call options",
      { idempotencyKey: "a" },
      (it) => commands.store(1, it),
    ),
    target("zod schema", { input: {} }, (it) => commands.zod(it.input)),
    target(
      "standard schema",
      { input: {} },
      (it) => commands.standard(it.input),
    ),
    target(
      "errors",
      { bug: "", code: "", message: "", data: "" },
      (it) => commands.fail(it),
    ),
    ...routeTargets("admin", admin, ADMIN_ROUTES),
  ];
}

const PUT = { type: "put", key: "a", value: new Uint8Array(1) } as const;
const SPAN = { key: "a", end: "b" };
const KV_COMMANDS = [
  { ...PUT, lease: 1, expect: { type: "noneOf", revisions: [1] } },
  { type: "batch", commands: [PUT, { type: "delete", key: "a" }] },
  {
    type: "txn",
    if: [{ ...SPAN, field: "version", is: "greater", than: -1 }],
    then: [{ type: "range", ...SPAN }, { type: "deleteRange", ...SPAN }],
  },
  { type: "lock", name: "a", owner: "a", ttlMs: 1_000 },
];
const KV_QUERIES = [
  { type: "get", key: "a", revision: 1 },
  { type: "list", prefix: "a", after: "a", limit: 1 },
  { type: "range", ...SPAN },
  { type: "lock", name: "a" },
];

/** Nesting gets around the limit on the operations of a branch. */
function txnOf(steps: object[]): object {
  const then = steps.length <= 128 ? steps : times(
    Math.ceil(steps.length / 128),
    (at) => txnOf(steps.slice(128 * at, 128 * (at + 1))),
  );
  return { type: "txn", then };
}

const TRANSACTIONS: Record<string, Shape> = {
  "many reads after many writes": (size) =>
    txnOf([
      ...times(size / 48, (at) => ({ type: "delete", key: `k${at}` })),
      ...times(size / 48, () => ({ type: "range", key: "z" })),
    ]),
  "many operations at a great depth": (size) =>
    times(size / 2_200, noop).reduce<object>(
      (inner) => txnOf([inner]),
      txnOf(times(size / 20, () => ({ type: "get", key: "z" }))),
    ),
};

/** V8 hashes only the length of such keys, so they would collide in a `Set`. */
function fillLease(count: number): void {
  const keys = times(count, (at) => `${at}`.padStart(1 << 14));
  const commands: KvCommand[] = [
    { type: "grant", ttlMs: 1_000, lease: 1 },
    ...keys.map((key) => ({ ...PUT, key, lease: 1 })),
    { type: "revoke", lease: 1 },
  ];
  new KvMachine().apply(
    commands.map((command, at) => ({ index: at + 1, term: 1, command })),
  );
}

async function kvTargets(stack: AsyncDisposableStack): Promise<Target[]> {
  const host = await RaftHost.start({
    ...hostOptions(),
    deployment: "kv",
    address: ADDRESS,
  });
  stack.defer(() => host.stop());
  const machine = new KvMachine({ history: 10 });
  const catalog = await startCatalog(host, {
    id: 1,
    members: [ADDRESS],
    machine,
    newMachine: () => new KvMachine(),
  });
  await Promise.all([catalog.ready, catalog.member.ready]);
  await catalog.create("1");
  const settings = {
    http: "localhost:80",
    timeout: 5_000,
    adminTokenFile: TOKEN,
  } as Settings;
  const closing = new AbortController().signal;
  const app = createApp({ catalog, machine, settings, closing });
  const propose = (it: unknown) => catalog.member.propose(it as never);
  const read = (it: unknown) => catalog.member.read(it as never);
  return [
    ...KV_COMMANDS.map((it) => target(`kv command ${it.type}`, it, propose)),
    ...KV_QUERIES.map((it) => target(`kv query ${it.type}`, it, read)),
    { ...target("kv nested txn", txnOf([]), propose), crafted: TRANSACTIONS },
    {
      ...target("kv lease", 1, fillLease),
      crafted: { "many long keys": (size) => size / 160 },
    },
    ...routeTargets("example", app, KV_ROUTES),
  ];
}

export async function startTargets(
  stack: AsyncDisposableStack,
): Promise<Target[]> {
  return [
    ...await machineTargets(stack),
    ...await kvTargets(stack),
    {
      ...target("redaction", { text: "" }, (it) => redactUrls(it.text)),
      shapes: TEXTS,
    },
    {
      ...target("SQL script", { sql: "" }, (it) => [...splitSql(it.sql)]),
      shapes: TEXTS,
      crafted: {
        "a long trigger with a long name": (size) => ({
          sql: `CREATE TRIGGER ${"a".repeat(size)}${";".repeat(size / 4)}`,
        }),
      },
    },
  ];
}
