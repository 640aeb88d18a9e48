/**
 * Options shared by the storage backends.
 *
 * @module
 */
import * as z from "zod/mini";
import { wholeNumber } from "../../src/codec/options.ts";
import { uniqueWords } from "../../src/util/random.ts";

/** Maximum total size of the entries that `open` returns across all groups. */
const MAX_TOTAL_TAIL_BYTES = 64 << 20;

/** Schema of the `tailBytes` option. */
export const TAIL_BYTES: z.ZodMiniDefault<z.ZodMiniNumberFormat> = z._default(
  wholeNumber(
    0,
    MAX_TOTAL_TAIL_BYTES,
  ),
  4 << 20,
);

/** Returns the limit for the tail of each of `count` groups. */
export function tailBytesPerGroup(tailBytes: number, count: number): number {
  const share = Math.floor(MAX_TOTAL_TAIL_BYTES / Math.max(1, count));
  return Math.min(tailBytes, share);
}

/** Schema of the option that sets the id of a new storage. */
export const STORAGE_ID: z.ZodMiniOptional<z.ZodMiniString<string>> = z
  .optional(
    z.string().check(
      z.regex(/^[0-9a-f]{32}$/, { error: "32 lower-case hexadecimal digits" }),
    ),
  );

/** Returns 32 random hexadecimal digits, for example the id of a storage. */
export function randomId(): string {
  return new Uint8Array(uniqueWords(4).buffer).toHex();
}
