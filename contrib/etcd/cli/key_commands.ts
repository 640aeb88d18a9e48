/**
 * The commands for keys and transactions.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import process from "node:process";
import { buffer } from "node:stream/consumers";
import { KV_LIMITS, type KvOperationResult } from "@balsa/raft/machines/kv";
import * as z from "zod";
import {
  type Call,
  formatTable,
  messageOf,
  usage,
  writeOutput,
} from "../internal/cli.ts";
import type { KvClient, KvExpectation, KvItem } from "../client/mod.ts";
import { binary, itemBody } from "../http/schemas.ts";
import { txnBody, txnSchema } from "../http/txn_format.ts";
import { parseJson } from "../util/json.ts";
import { parseConsistency, refusal } from "./connection.ts";
import { escapeKey, escapeValue, parseBytes, parseKey } from "./escapes.ts";
import { parseLeaseId } from "./lease_commands.ts";

/** A list is printed in parts of at most this many keys, or about this size. */
const PART_KEYS = 1_000;
const PART_BYTES = 1 << 20;

/** `kv get`: writes the bytes of a value. */
export async function getKey(kv: KvClient, call: Call): Promise<void> {
  const { args, form, io } = call;
  const key = parseKey(call, args[0]) ?? "";
  const revision = call.number("revision");
  const item = await kv.get(key, { ...parseConsistency(call), revision });
  if (item === null) {
    const what = JSON.stringify(key);
    throw refusal("noSuchKey", `Cannot read ${what}: the key does not exist`);
  }
  if (form === "json") return io.out(JSON.stringify(itemBody(item)));
  await writeOutput(item.value, io);
  // On a terminal, the next prompt must begin on a new line.
  if (io.isTerminal === true && item.value.at(-1) !== 10) io.out("");
}

/** `kv put` */
export async function putKey(kv: KvClient, call: Call): Promise<void> {
  const { args: [name, text = ""], flags } = call;
  const key = parseKey(call, name) ?? "";
  const lease = flags.has("lease")
    ? parseLeaseId(flags.get("lease"))
    : undefined;
  const value = text === "-"
    ? await buffer(process.stdin)
    : parseBytes(call, text);
  const revision = await kv.put(key, value, {
    lease,
    expect: parseExpectation(call),
    idempotencyKey: flags.get("idempotency-key"),
  });
  call.print({ revision }, [`written at revision ${revision}`]);
}

/** `kv delete` */
export async function deleteKey(kv: KvClient, call: Call): Promise<void> {
  const { args, flags } = call;
  const key = parseKey(call, args[0]);
  const prefix = parseKey(call, flags.get("prefix"));
  const expect = parseExpectation(call);
  const idempotencyKey = flags.get("idempotency-key");
  if (key !== undefined && prefix === undefined) {
    const command = { type: "delete", key, expect } as const;
    const { deleted, revision } = await kv.run(command, { idempotencyKey });
    return call.print({ revision, deleted }, [
      deleted ? `deleted at revision ${revision}` : "the key did not exist",
    ]);
  }
  // A script may pass an empty prefix by mistake, which would delete all keys.
  if (key !== undefined || !prefix) {
    throw usage("Cannot delete: expected KEY, or --prefix that is not empty");
  }
  if (expect !== undefined || idempotencyKey !== undefined) {
    throw usage(
      "Cannot delete: --if-revision and --idempotency-key need KEY, not --prefix",
    );
  }
  const deleted = await deletePrefix(kv, prefix);
  call.print({ deleted }, [
    `deleted ${deleted} keys; keys that were written meanwhile may remain`,
  ]);
}

/**
 * Returns the number of deleted keys. Each transaction lists the keys anew,
 * because the deletions would compact the revision that a long-running list
 * reads from.
 */
async function deletePrefix(kv: KvClient, prefix: string): Promise<number> {
  const limit = KV_LIMITS.maxTxnSteps;
  let deleted = 0;
  let after: string | undefined;
  for (;;) {
    const then = [];
    for await (const { key } of kv.list({ prefix, after, limit })) {
      then.push({ type: "delete", key } as const);
      after = key;
    }
    if (then.length === 0) return deleted;
    const { results } = await kv.txn({ then });
    for (const result of results) {
      if (result.type === "delete" && result.deleted) deleted += 1;
    }
  }
}

function parseExpectation(call: Call): KvExpectation | undefined {
  const revision = call.number("if-revision");
  if (revision === undefined) return undefined;
  return revision === 0 ? { type: "absent" } : { type: "revision", revision };
}

/** `kv list` */
export async function listKeys(kv: KvClient, call: Call): Promise<void> {
  const { args, flags, form, io } = call;
  const limit = call.number("limit");
  const items = kv.list({
    ...parseConsistency(call),
    prefix: parseKey(call, args[0]),
    after: parseKey(call, flags.get("after")),
    revision: call.number("revision"),
    // One extra key reveals whether there is another page.
    limit: limit && form === "json" ? limit + 1 : limit,
  });
  if (form === "json") {
    const all = [];
    for await (const item of items) all.push(itemBody(item));
    const shown = all.slice(0, limit);
    const next = shown.length < all.length ? shown.at(-1)?.key : null;
    const nextBase64 = binary(next ?? "");
    return io.out(JSON.stringify({ items: shown, next, nextBase64 }));
  }
  for await (const part of splitIntoParts(items)) {
    const rows = part.map((
      { key, revision, value },
    ) => [`${revision}`, escapeKey(key), escapeValue(value)]);
    const text = io.isTerminal === true
      ? formatTable([["REVISION", "KEY", "VALUE"], ...rows])
      : rows.map((row) => row.join("\t")).join("\n");
    if (!await writeOutput(Buffer.from(`${text}\n`), io)) return;
  }
}

async function* splitIntoParts(
  items: AsyncIterable<KvItem>,
): AsyncGenerator<KvItem[]> {
  const part: KvItem[] = [];
  let bytes = 0;
  for await (const item of items) {
    bytes += item.value.length;
    if (part.push(item) < PART_KEYS && bytes < PART_BYTES) continue;
    yield part.splice(0);
    bytes = 0;
  }
  if (part.length > 0) yield part;
}

/** `kv txn` */
export async function runTxn(kv: KvClient, call: Call): Promise<void> {
  const { args: [file = ""], flags } = call;
  const input = file === "-" ? await buffer(process.stdin) : readFile(file);
  const txn = parseTxn(input);
  const idempotencyKey = flags.get("idempotency-key");
  const done = await kv.txn(txn, { idempotencyKey });
  const branch = done.succeeded ? txn.then : txn.else;
  call.print(txnBody(txn, done), [
    `the conditions ${
      done.succeeded ? "held: ran then" : "did not hold: ran else"
    }, at revision ${done.revision}`,
    ...done.results.map((result, at) =>
      `${at + 1}. ${describeResult(result, branch?.[at]?.key)}`
    ),
  ]);
}

function parseTxn(input: Uint8Array): z.output<typeof txnSchema> {
  try {
    return txnSchema.parse(parseJson(input));
  } catch (error) {
    const reason = error instanceof z.ZodError
      ? z.prettifyError(error).replace(/\s*[✖→]\s*/g, " ").trim()
      : messageOf(error);
    throw refusal("badRequest", `Cannot read the transaction: ${reason}`);
  }
}

function describeResult(result: KvOperationResult, key = ""): string {
  if (result.type === "delete") {
    return result.deleted ? "deleted" : "not deleted: the key did not exist";
  }
  if (result.type !== "get") return `written at revision ${result.revision}`;
  return result.item === null
    ? `${escapeKey(key)} does not exist`
    : `${escapeKey(key)} is ${escapeValue(result.item.value)}`;
}

/** @throws {ExitError} Code 2, if the file cannot be read. */
function readFile(file: string): Uint8Array {
  try {
    return readFileSync(file);
  } catch (error) {
    throw usage(`Cannot read the file "${file}": ${messageOf(error)}`);
  }
}
