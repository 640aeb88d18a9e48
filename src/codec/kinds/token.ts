/**
 * The bearer tokens of clients and administrators.
 *
 * @module
 */
import type * as z from "zod/mini";
import { confidential, describeNonString, linesOf } from "./confidential.ts";

const TOKEN = /^[\x21-\x7e]{8,1000}$/;

/**
 * A token, or the content of a token file. Clients send its first line, and
 * servers also accept the second one.
 */
export const TOKENS: z.ZodMiniType<readonly string[], unknown> = confidential(
  "a token of 8 to 1000 visible ASCII characters, or two on separate lines",
  (text, refuse) => {
    if (typeof text !== "string") return refuse(describeNonString(text));
    const tokens = linesOf(text);
    if (tokens.length === 0) return refuse("is empty");
    if (tokens.length > 2) return refuse(`has ${tokens.length} lines`);
    const wrong = tokens.find((token) => !TOKEN.test(token));
    if (wrong === undefined) return tokens;
    if (/\s/.test(wrong)) return refuse("contains a space");
    return /[^\x21-\x7e]/.test(wrong)
      ? refuse("contains an invisible or non-ASCII character")
      : refuse(`has a line of ${wrong.length} characters`);
  },
);

/** A token must be long enough, and safe to send in a header. */
export function isToken(value: unknown): value is string {
  return typeof value === "string" && TOKEN.test(value);
}

/**
 * Returns the form in which servers compare a token. Some readers of an
 * environment file keep the quotes around a value, and others drop them.
 */
export function unquoteToken(token: string): string {
  return /^(["'])(.{8,})\1$/.exec(token)?.[2] ?? token;
}
