/**
 * The schemas that several routes share, and the JSON form of keys and values.
 *
 * @module
 */
import {
  isKvKey,
  keyToBytes,
  KV_LIMITS,
  type KvItem,
  type KvLeaseId,
  lockKey,
} from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import * as z from "zod";
import { decode } from "./target.ts";

/** Identifies a write, so that the store can detect a retry. */
export interface IdempotencyKey {
  readonly client: string;
  readonly sequence: number;
  /** See the option of `Session.propose`. Only `POST /batch` carries it. */
  readonly afterIndex?: number | undefined;
}

/**
 * Write limits over HTTP. etcd clients have higher ones, and whatever they
 * write can still be read and deleted.
 */
export const MAX_VALUE_BYTES = 1 << 20;
const MAX_KEY_BYTES = 1_024;
const LOCKS = lockKey("");

/** Describes the keys that clients may write, in error messages. */
export const WRITABLE: string =
  `UTF-8 text of 1 to ${MAX_KEY_BYTES} bytes without a byte order mark at the start`;

/** Returns true for the keys that clients may write. */
export function isWritable(key: string): boolean {
  return isText(key, MAX_KEY_BYTES) && !key.startsWith("\ufeff");
}

function isText(text: string, maxBytes: number): boolean {
  return text !== "" && text.isWellFormed() &&
    Buffer.byteLength(text) <= maxBytes;
}

/** A key to read, watch or delete. */
export function anyKey(code = "badRequest"): z.ZodString {
  const error = `expected 1 to ${KV_LIMITS.maxKeyBytes} bytes`;
  return z.string().refine(isKvKey, { error, params: { code } });
}

/** A key to write. */
export function writableKey(code = "badRequest"): z.ZodString {
  const error = `expected ${WRITABLE}`;
  return z.string().refine(isWritable, { error, params: { code } });
}

export const prefix = z.string().refine(
  (text) => text === "" || isKvKey(text),
  `expected at most ${KV_LIMITS.maxKeyBytes} bytes`,
);

/** The name of a lock, or that of its owner. */
export const name = z.string().refine(
  (text) => isText(text, KV_LIMITS.maxNameBytes),
  `expected UTF-8 text of 1 to ${KV_LIMITS.maxNameBytes} bytes`,
);

/** A key or a name in a path. Malformed text counts as empty. */
export function segment(schema: z.ZodString): z.ZodType<string, string> {
  return z.string().transform((text) => decode(text) ?? "").pipe(schema)
    .describe("Percent-encoded. It may contain slashes");
}

/** The ID of a lease as text: any 64-bit integer but 0. */
export function leaseId(
  params?: { readonly status: number; readonly code: string },
): z.ZodType<KvLeaseId, string> {
  const isId = (text: string) =>
    /^-?[1-9]\d{0,18}$/.test(text) &&
    BigInt(text) === BigInt.asIntN(64, BigInt(text));
  const error = "expected an integer of 64 bits other than 0";
  return z.string().refine(isId, { error, params }).transform((text) =>
    Number.isSafeInteger(Number(text)) ? Number(text) : BigInt(text)
  );
}

/** The duration of a lease: at most one day. */
export const ttlMs = z.int().min(KV_LIMITS.minTtlMs).max(86_400_000);

/** An integer in a query. Huge values are clamped to a safe integer. */
export function integer(
  least = 0,
  most: number = Number.MAX_SAFE_INTEGER,
): z.ZodType<number, string> {
  return z.string().regex(/^\d+$/, "expected an integer")
    .transform((text) => Math.min(Number(text), Number.MAX_SAFE_INTEGER))
    .pipe(z.int().min(least).max(most));
}

/** The parameters of every write. */
export const writeQuery = z.strictObject({
  forward: z.enum(["yes", "no"]).optional()
    .describe("With `no`, a follower redirects to the leader"),
});

/** The parameters of every read. */
export const readQuery = writeQuery.extend({
  consistency: z.enum(["linearizable", "lease", "stale"]).optional()
    .describe("How recent the answer must be. Default: linearizable"),
});

export { idempotencyKey, writeHeaders } from "../internal/cli.ts";

export const itemSchema = z.object({
  key: z.string(),
  keyBase64: z.base64().optional().describe("Only if the key is not UTF-8"),
  value: z.base64(),
  revision: z.int(),
});

/** Returns the JSON form of an item. */
export function itemBody(
  { key, revision, value }: KvItem,
): z.infer<typeof itemSchema> {
  return { key, keyBase64: binary(key), value: base64(value), revision };
}

/**
 * Returns a key in base64 if it is not UTF-8. Its text then has lone
 * surrogates, which many JSON parsers lose.
 */
export function binary(key: string): string | undefined {
  return key.isWellFormed() ? undefined : base64(keyToBytes(key));
}

/** Returns all keys in base64 if any of them is not UTF-8. */
export function binaries(keys: readonly string[]): string[] | undefined {
  if (keys.every((key) => key.isWellFormed())) return undefined;
  return keys.map((key) => base64(keyToBytes(key)));
}

/** Returns the ID of a lease for JSON. Most parsers would round a `bigint`. */
export function idBody(lease: KvLeaseId): number | string {
  return typeof lease === "bigint" ? `${lease}` : lease;
}

/**
 * Returns the name of the lock with this key, or `undefined` for other keys.
 */
export function parseLockKey(key: string): string | undefined {
  return key.startsWith(LOCKS) ? key.slice(LOCKS.length) : undefined;
}

/** Returns the JSON form of a lock's holder. */
export function holderBody(
  { key, revision, value }: Pick<KvItem, "key" | "revision" | "value">,
): { name: string; owner: string; token: number } {
  const owner = Buffer.from(value).toString();
  return { name: key.slice(LOCKS.length), owner, token: revision };
}

export function base64(value: Uint8Array): string {
  return Buffer.from(value.buffer, value.byteOffset, value.length)
    .toString("base64");
}
