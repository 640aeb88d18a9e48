/**
 * The secret that the members of a cluster share.
 *
 * @module
 */
import type * as z from "zod/mini";
import { confidential, describeNonString, linesOf } from "./confidential.ts";

const MIN_BYTES = 32;

/**
 * One or two secrets, as a list or as the lines of a file.
 *
 * A text without a line break is never changed, because every byte of it goes
 * into the key, and the other members may run another release.
 */
export const SECRETS: z.ZodMiniType<readonly string[], unknown> = confidential(
  `a string of at least ${MIN_BYTES} bytes, or two in an array or on separate lines`,
  (given, refuse) => {
    const secrets: string[] = [];
    for (const text of [given].flat()) {
      if (typeof text !== "string") return refuse(describeNonString(text));
      if (/[\r\n]/.test(text)) {
        // A comment would be a secret that anyone can guess.
        if (/^\s?# /m.test(text)) return refuse("contains a comment");
        secrets.push(...linesOf(text));
      } else if (text !== "") secrets.push(text);
    }
    if (secrets.length === 0) return refuse("is empty");
    if (secrets.length > 2) return refuse(`has ${secrets.length} values`);
    const sizes = secrets.map((one) => new TextEncoder().encode(one).length);
    const bytes = Math.min(...sizes);
    if (bytes >= MIN_BYTES) return secrets;
    return refuse(`has ${sizes.length > 1 ? "a value of " : ""}${bytes} bytes`);
  },
);

/** Ends the reason for a `wrongSecret`. Empty if no secret is quoted. */
export function adviseOnQuotes(secrets: readonly string[]): string {
  return secrets.some((secret) => /^["'“‘].*["'”’]$/.test(secret.trim()))
    ? ". The likely cause is that this host's `secret` includes its quotes, which `docker --env-file` keeps. Remove them on all members"
    : "";
}
