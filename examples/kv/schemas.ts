/** How keys, values and numbers look in URLs and in JSON. */
import { Buffer } from "node:buffer";
import type { KvItem } from "@balsa/raft/machines/kv";
import type { Context } from "hono";
import * as z from "zod";
import { Refusal } from "./errors.ts";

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

/** Unlike `c.req.json()`, refuses invalid UTF-8 instead of altering it. */
export async function readJson(c: Context): Promise<unknown> {
  const bytes = await c.req.arrayBuffer();
  try {
    return JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(bytes));
  } catch (error) {
    throw new Refusal(400, "badRequest", `Expected a JSON body: ${error}`);
  }
}

export function toJson({ key, revision, value }: KvItem): object {
  return { key, value: Buffer.from(value).toString("base64"), revision };
}
