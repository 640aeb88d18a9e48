/**
 * The group's secret for the cursors of its indexes.
 *
 * A leader stores it with its first effect. A query that needs it earlier pins
 * it like the initial value of a field, see `field.ts`. Every leader executes
 * such a pin, and every member keeps the row, even if it has no use for it.
 *
 * @module
 */
import { encodeCbor } from "../../../codec/cbor.ts";
import { SEAL_KEY_BYTES } from "../../../codec/seal.ts";
import { encodeKey } from "../store/keys.ts";

/** No field can have this name. */
export const CURSOR_PIN = "$cursors";
/** The key in `META` of the {@linkcode CursorKey}. It lies within `pinRange`. */
export const CURSOR_KEY: string = encodeKey(["initial", CURSOR_PIN]);

/**
 * `plainIndexes` has the ids of the indexes that are older than the secret. Only
 * they accept unencrypted cursors, which anyone can forge.
 */
export type CursorKey = readonly [
  secret: Uint8Array,
  plainIndexes: readonly string[],
];

/**
 * Returns a function that encodes the key which this member proposes. The secret
 * is drawn on first use, because Cloudflare Workers have no entropy at load time.
 */
export function draftCursorKey(listIndexes: () => string[]): () => Uint8Array {
  let secret: Uint8Array | undefined;
  return () => {
    secret ??= crypto.getRandomValues(new Uint8Array(SEAL_KEY_BYTES));
    return encodeCbor([secret, listIndexes()]);
  };
}
