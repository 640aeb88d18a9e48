/**
 * The client commands for keys, transactions, leases and locks.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import process from "node:process";
import { buffer } from "node:stream/consumers";
import { messageOf } from "@balsa/raft/internal";
import {
  type Call,
  type Describe,
  EXIT,
  type ExitCode,
  formatMs,
  inWords,
  JSON_TYPE,
  jsonPost,
  parseOrNull,
  parseTime,
  tableOf,
  usage,
  writeOutput,
} from "@balsa/raft/internal/cli";
import * as z from "zod";
import { escapeText, escapeValue } from "./escapes.ts";
import { runLocked } from "./lock_command.ts";

const DEFAULT_TTL_MS = 10_000;
/** Maximum number of keys in a response. */
const PAGE_KEYS = 1_000;
/** Maximum number of operations in a transaction. */
const TXN_OPERATIONS = 128;
/** The server keeps one key for each lock below this prefix. */
const LOCKS = "/locks/";

/** The prefixes of keys that only the server can change. */
const MANAGED = [LOCKS, "/groups/"];

/** The flags that choose which state of the store a read sees. */
const READ_FLAGS = ["consistency", "revision"];

const itemSchema = z.object({
  key: z.string(),
  value: z.string(),
  revision: z.number(),
});
type Item = z.infer<typeof itemSchema>;
const pageSchema = z.object({
  items: z.array(itemSchema),
  next: z.string().nullable(),
});

const written = inWords(
  z.object({ revision: z.number(), deleted: z.boolean().optional() }),
  ({ deleted, revision }) =>
    deleted === false
      ? "the key did not exist"
      : `${deleted === true ? "deleted" : "written"} at revision ${revision}`,
);
const lease = inWords(
  z.object({ lease: z.number(), ttlMs: z.number() }),
  ({ lease, ttlMs }) =>
    `lease ${lease} ends in ${formatMs(ttlMs)} unless it is renewed`,
);

/** `kv get`: writes the bytes of a value. */
export async function getKey(call: Call): Promise<ExitCode> {
  const { args: [key = ""], form, io, servers } = call;
  const path = call.path(pathOf("/kv/", key), READ_FLAGS);
  const response = await servers.call(path);
  // A proxy that compresses the response adds "W/". Its own pages have another
  // ETag, or none.
  const tag = /^(?:W\/)?"(\d+)"$/.exec(response.headers.get("etag") ?? "");
  if (!response.ok || tag === null) return await call.fail(response);
  const value = Buffer.from(await response.arrayBuffer());
  if (form === "json") {
    const revision = Number(tag[1]);
    io.out(JSON.stringify({ key, value: value.toString("base64"), revision }));
    return EXIT.ok;
  }
  await writeOutput(value, io);
  // On a terminal, the next prompt must begin on a new line.
  if (io.isTerminal === true && value.at(-1) !== 10) io.out("");
  return EXIT.ok;
}

/** `kv put` */
export async function putKey(call: Call): Promise<ExitCode> {
  const { args: [key = "", value = ""] } = call;
  const body = value === "-" ? await readInput() : value;
  const path = call.path(pathOf("/kv/", key), ["lease"]);
  const headers = writeHeaders(call);
  return await call.send(path, written, { method: "PUT", headers, body });
}

/** `kv delete` */
export async function deleteKey(call: Call): Promise<ExitCode> {
  const { args: [key], flags } = call;
  const prefix = flags.get("prefix");
  const headers = writeHeaders(call);
  // A script may pass an empty prefix by mistake, which would delete all keys.
  if ((key === undefined) === (prefix === undefined) || prefix === "") {
    throw usage("Cannot delete: expected KEY, or --prefix that is not empty");
  }
  if (prefix === undefined) {
    const path = pathOf("/kv/", key);
    return await call.send(path, written, { method: "DELETE", headers });
  }
  if (Object.keys(headers).length === 0) {
    return await deletePrefix(call, prefix);
  }
  throw usage(
    "Cannot delete: --if-revision and --idempotency-key need KEY, not --prefix",
  );
}

/** Deletes the keys with a prefix, with one transaction for each page. */
async function deletePrefix(call: Call, prefix: string): Promise<ExitCode> {
  const { form, io, servers } = call;
  const isManaged = (key: string) =>
    MANAGED.some((start) => key.startsWith(start));
  let deleted = 0;
  let kept = 0;
  let after: string | null = "";
  while (after !== null) {
    const query = { prefix, after, limit: `${TXN_OPERATIONS}` };
    const list = await servers.call(call.path("/kv", [], query));
    const page = await bodyOf(list, pageSchema);
    if (page === undefined) return await call.fail(list);
    // The server refuses a transaction that deletes a key that it manages. So
    // leave out these keys, unless the user asks for nothing else.
    const keys = page.items.map(({ key }) => key)
      .filter((key) => isManaged(prefix) || !isManaged(key));
    kept += page.items.length - keys.length;
    const then = keys.map((key) => ({ delete: key }));
    const response = await servers.call("/txn", jsonPost({ then }));
    const done = await bodyOf(response, txnSchema);
    if (done === undefined) return await call.fail(response);
    deleted += done.results.filter((result) => result.deleted === true).length;
    after = page.next;
  }
  io.out(
    form === "json"
      ? JSON.stringify({ deleted })
      : `deleted ${deleted} keys${
        kept > 0 ? `, but not ${kept} keys that the server manages` : ""
      }; keys that were written meanwhile may remain`,
  );
  return EXIT.ok;
}

/** Returns the headers for the conditions of a write. */
function writeHeaders({ flags }: Call): Readonly<Record<string, string>> {
  const revision = flags.get("if-revision");
  const key = flags.get("idempotency-key");
  return {
    ...(key === undefined ? {} : { "idempotency-key": key }),
    ...(revision === undefined
      ? {}
      : Number(revision) === 0
      ? { "if-none-match": "*" }
      : { "if-match": `"${Number(revision)}"` }),
  };
}

/** `kv list`: prints all pages. */
export async function listKeys(call: Call): Promise<ExitCode> {
  const { args: [prefix = ""], form, io, servers } = call;
  const all: Item[] = [];
  let rest = call.number("limit") ?? Infinity;
  let after: string | null = call.flags.get("after") ?? "";
  let revision = {};
  while (after !== null && rest > 0) {
    const limit = `${Math.min(rest, PAGE_KEYS)}`;
    const query = { prefix, after, limit, ...revision };
    const response = await servers.call(call.path("/kv", READ_FLAGS, query));
    const page = await bodyOf(response, pageSchema);
    if (page === undefined) return await call.fail(response);
    const { items, next } = page;
    // All pages must show the same moment.
    const found = response.headers.get("balsa-revision");
    if (found !== null) revision = { revision: found };
    if (form === "json") all.push(...items);
    else if (items.length > 0) {
      const lines = Buffer.from(`${describeItems(items, call)}\n`);
      if (!await writeOutput(lines, io)) return EXIT.ok;
    }
    rest -= items.length;
    after = items.length === 0 ? null : next;
  }
  if (form === "json") io.out(JSON.stringify({ items: all, next: after }));
  return EXIT.ok;
}

function describeItems(items: readonly Item[], { io }: Call): string {
  const rows = items.map(({ key, revision, value }) => [
    `${revision}`,
    escapeText(key),
    escapeValue(value),
  ]);
  return io.isTerminal === true
    ? tableOf([["REVISION", "KEY", "VALUE"], ...rows])
    : rows.map((row) => row.join("\t")).join("\n");
}

const txnResult = z.object({
  key: z.string().optional(),
  value: z.string().nullable().optional(),
  revision: z.number().optional(),
  deleted: z.boolean().optional(),
});
const txnSchema = z.object({
  succeeded: z.boolean(),
  revision: z.number(),
  results: z.array(txnResult),
});
const txnDone = inWords(
  txnSchema,
  ({ results, revision, succeeded }) =>
    [
      `the conditions ${
        succeeded ? "held: ran then" : "did not hold: ran else"
      }, at revision ${revision}`,
      ...results.map((result, at) => `${at + 1}. ${describeResult(result)}`),
    ].join("\n"),
);

function describeResult(
  { deleted, key = "", revision, value }: z.infer<typeof txnResult>,
): string {
  if (deleted !== undefined) {
    return deleted ? "deleted" : "not deleted: the key did not exist";
  }
  if (value === undefined) return `written at revision ${revision}`;
  return value === null
    ? `${escapeText(key)} does not exist`
    : `${escapeText(key)} is ${escapeValue(value)}`;
}

/** `kv txn` */
export async function runTxn(call: Call): Promise<ExitCode> {
  const { args: [file = ""] } = call;
  const body = file === "-" ? await readInput() : readInputFile(file);
  const headers = { ...JSON_TYPE, ...writeHeaders(call) };
  return await call.send("/txn", txnDone, { method: "POST", headers, body });
}

/** `kv watch` */
export async function watchKeys(call: Call): Promise<ExitCode> {
  const { args: [prefix], flags, form, io, servers } = call;
  const key = flags.get("key");
  if (key !== undefined && prefix !== undefined) {
    throw usage("Cannot watch: expected PREFIX or --key, not both");
  }
  const keys = key === undefined ? { prefix: prefix ?? "" } : { key };
  const { runWatch } = await import("./watch_command.ts");
  return await runWatch(servers, { keys, from: call.number("from"), form }, io);
}

/** `kv lease grant` */
export async function grantLease(call: Call): Promise<ExitCode> {
  const { args: [time] } = call;
  const ttlMs = time === undefined
    ? call.time("ttl") ?? DEFAULT_TTL_MS
    : parseTime(time);
  return await call.send("/leases", lease, jsonPost({ ttlMs }));
}

/** `kv lease keepalive` */
export async function renewLease(call: Call): Promise<ExitCode> {
  const path = `/leases/${call.args[0]}/keepalive`;
  return await call.send(path, lease, { method: "POST" });
}

/** `kv lease revoke` */
export async function revokeLease(call: Call): Promise<ExitCode> {
  const path = `/leases/${call.args[0]}`;
  return await call.send(path, revoked, { method: "DELETE" });
}

const revoked = inWords(
  z.object({ revision: z.number(), deleted: z.array(z.string()) }),
  ({ deleted, revision }) =>
    deleted.length === 0
      ? "ended a lease without keys"
      : `deleted at revision ${revision}: ${
        deleted.map(escapeText).join(", ")
      }`,
);

/** `kv lease list` */
export async function listLeases(call: Call): Promise<ExitCode> {
  const [id] = call.args;
  return id === undefined
    ? await call.send(call.path("/leases", ["consistency"]), leaseList)
    : await call.send(call.path(`/leases/${id}`, ["consistency"]), leaseState);
}

const leaseList = inWords(
  z.object({ leases: z.array(z.number()) }),
  ({ leases }) => leases.length === 0 ? "no leases" : leases.join("\n"),
);
const leaseState = inWords(
  z.object({
    lease: z.number(),
    remainingMs: z.number(),
    keys: z.array(z.string()),
  }),
  ({ keys, lease, remainingMs }) =>
    [
      `lease ${lease} ends in ${formatMs(remainingMs)} unless it is renewed`,
      ...keys.map(escapeText),
    ].join("\n"),
);

/** `kv lock` */
export async function lock(call: Call): Promise<number> {
  const { args: [name = "", ...command], io, servers } = call;
  return await runLocked(servers, {
    name,
    command,
    ttlMs: call.time("ttl") ?? DEFAULT_TTL_MS,
    waitMs: call.time("wait") ?? Infinity,
  }, io);
}

/** `kv unlock` */
export async function unlock(call: Call): Promise<ExitCode> {
  const { args: [name, token] } = call;
  const path = `${pathOf(LOCKS, name)}?token=${token}`;
  const done: Describe = () => `released ${name}`;
  return await call.send(path, done, { method: "DELETE" });
}

/** `kv locks` */
export async function listLocks(call: Call): Promise<ExitCode> {
  const { args: [name] } = call;
  if (name !== undefined) {
    const path = call.path(pathOf(LOCKS, name), ["consistency"]);
    return await call.send(path, lockState);
  }
  const query = { prefix: LOCKS, limit: `${PAGE_KEYS}` };
  return await call.send(call.path("/kv", ["consistency"], query), lockList);
}

const lockState = inWords(
  z.object({
    name: z.string(),
    owner: z.string(),
    token: z.number(),
    remainingMs: z.number(),
  }),
  ({ name, owner, remainingMs, token }) =>
    tableOf([
      ["LOCK", "TOKEN", "ENDS IN", "OWNER"],
      [escapeText(name), `${token}`, formatMs(remainingMs), escapeText(owner)],
    ]),
);
const lockList = inWords(
  pageSchema,
  ({ items, next }) =>
    items.length === 0 ? "no locks" : tableOf([
      ["LOCK", "TOKEN", "OWNER"],
      ...items.map(({ key, revision, value }) => [
        escapeText(key.slice(LOCKS.length)),
        `${revision}`,
        escapeValue(value),
      ]),
    ]) + (next === null ? "" : `\nand more: kv list ${LOCKS}`),
);

/** Returns a path with a key or name, which may contain any characters. */
function pathOf(route: string, name = ""): string {
  return `${route}${encodeURIComponent(name)}`;
}

/**
 * Returns the body of a response. Returns `undefined` if the response is an
 * error, or comes from another program, for example from a proxy.
 */
async function bodyOf<T>(
  response: Response,
  schema: z.ZodType<T>,
): Promise<T | undefined> {
  if (!response.ok) return undefined;
  return schema.safeParse(parseOrNull(await response.clone().text())).data;
}

async function readInput(): Promise<Uint8Array<ArrayBuffer>> {
  return new Uint8Array(await buffer(process.stdin));
}

/** @throws {ExitError} Code 2, if the file cannot be read. */
function readInputFile(file: string): Uint8Array<ArrayBuffer> {
  try {
    return readFileSync(file);
  } catch (error) {
    throw usage(`Cannot read the file "${file}": ${messageOf(error)}`);
  }
}
