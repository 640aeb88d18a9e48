/** How keys, values and numbers look in URLs and in JSON. */
import { Buffer } from "node:buffer";
import type { KvItem } from "@balsa/raft/machines/kv";
import * as z from "zod";

export const key = z.string().refine(
  (text) =>
    text !== "" && text.isWellFormed() && Buffer.byteLength(text) <= 1024,
  "Expected a key of 1 to 1,024 bytes of UTF-8",
);

export const base64 = z.base64().transform((it) => Buffer.from(it, "base64"));

/** A number in a path, a query or a header. */
export const decimal = z.string()
  .regex(/^\d{1,15}$/, "Expected a whole number")
  .transform(Number);

export function toJson({ key, revision, value }: KvItem): object {
  return { key, value: Buffer.from(value).toString("base64"), revision };
}
