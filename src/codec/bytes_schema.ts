/**
 * The schema of a byte array.
 *
 * @module
 */
import * as z from "zod/mini";
import { isInstance } from "../util/realm.ts";

/** Unlike `z.instanceof`, accepts the arrays of any realm. */
export const BYTE_ARRAY: z.ZodMiniType<Uint8Array, Uint8Array> = z.custom<
  Uint8Array
>(
  (value) => isInstance(value, Uint8Array),
  { error: "must be a Uint8Array" },
);
