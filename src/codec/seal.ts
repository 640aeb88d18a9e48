/**
 * Deterministic authenticated encryption with the SIV construction (Rogaway and
 * Shrimpton), built on keyed BLAKE3. The tag is a MAC of the context and the
 * plaintext, and is also the nonce from which the key stream is derived.
 *
 * Stored cursors depend on this format.
 *
 * @module
 */
import { blake3 } from "@noble/hashes/blake3.js";
import { joinBytes } from "../util/bytes.ts";

/** A key for the tag, followed by one for the key stream. */
export const SEAL_KEY_BYTES = 64;
const TAG_BYTES = 16;

/**
 * Returns the tag, followed by the ciphertext.
 *
 * @param context Is authenticated, but not included. No context may be the start
 * of another.
 */
export function seal(
  key: Uint8Array,
  context: Uint8Array,
  plain: Uint8Array,
): Uint8Array {
  const tag = computeTag(key, context, plain);
  return joinBytes([tag, applyStream(key, tag, plain)]);
}

/** Returns `undefined` unless `sealed` was made with this key and context. */
export function unseal(
  key: Uint8Array,
  context: Uint8Array,
  sealed: Uint8Array,
): Uint8Array | undefined {
  if (sealed.length <= TAG_BYTES) return undefined;
  const tag = sealed.subarray(0, TAG_BYTES);
  const plain = applyStream(key, tag, sealed.subarray(TAG_BYTES));
  // Compare in constant time.
  const difference = computeTag(key, context, plain)
    .reduce((bits, byte, at) => bits | byte ^ (tag[at] as number), 0);
  return difference === 0 ? plain : undefined;
}

function computeTag(key: Uint8Array, context: Uint8Array, plain: Uint8Array) {
  return blake3.create({ key: key.subarray(0, 32), dkLen: TAG_BYTES })
    .update(context).update(plain).digest();
}

function applyStream(key: Uint8Array, tag: Uint8Array, bytes: Uint8Array) {
  const stream = blake3(tag, { key: key.subarray(32), dkLen: bytes.length });
  for (let at = 0; at < bytes.length; at++) {
    stream[at] = (stream[at] as number) ^ (bytes[at] as number);
  }
  return stream;
}
