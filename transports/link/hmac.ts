/**
 * HMAC-SHA-256 on every runtime. Web Crypto has only an asynchronous one, which
 * is too slow for a tag on each record.
 *
 * @module
 */
import { hmac } from "@noble/hashes/hmac.js";
import { sha256 } from "@noble/hashes/sha2.js";

interface Hmac {
  update(bytes: Uint8Array): unknown;
  digest(): Uint8Array;
}

/** The part of `node:crypto` that this module uses. */
interface NativeCrypto {
  createHmac(algorithm: "sha256", key: Uint8Array): Hmac;
}

const runtime = globalThis as {
  readonly process?: {
    getBuiltinModule?(id: "node:crypto"): NativeCrypto | undefined;
  };
};
/** Many times faster than JavaScript. An import would break web bundles. */
const native = runtime.process?.getBuiltinModule?.("node:crypto");
const encoder = new TextEncoder();

/** Returns the MAC of the joined parts. Strings are encoded in UTF-8. */
export function mac(
  key: string | Uint8Array,
  ...parts: readonly (string | Uint8Array)[]
): Uint8Array {
  const state = native?.createHmac("sha256", toBytes(key)) ??
    hmac.create(sha256, toBytes(key));
  for (const part of parts) state.update(toBytes(part));
  return state.digest();
}

/** Compares in constant time. */
export function isSameMac(left: Uint8Array, right: Uint8Array): boolean {
  let difference = left.length ^ right.length;
  for (let i = 0; i < right.length; i++) {
    difference |= (left[i] ?? 0) ^ (right[i] ?? 0);
  }
  return difference === 0;
}

function toBytes(value: string | Uint8Array): Uint8Array {
  return typeof value === "string" ? encoder.encode(value) : value;
}
