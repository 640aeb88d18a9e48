/**
 * Conditional requests (RFC 9110, section 13). The entity tag of a key is its
 * revision.
 *
 * @module
 */
import type { KvExpectation } from "@balsa/raft/machines/kv";
import * as z from "zod";
import { Problem, refuseInvalid, SAFE_METHODS } from "../internal/server.ts";
import type { KvContext } from "./context.ts";

/** The revisions that a header lists, or `*` for any revision. */
type Tags = readonly number[] | "*";

const TAG = /(?:W\/)?"[\x21\x23-\x7e\x80-\xff]*"/g;
const TAG_LIST = new RegExp(
  `^(?:\\*|[ \\t,]*${TAG.source}(?:[ \\t]*,[ \\t,]*${TAG.source})*[ \\t,]*)$`,
);

/**
 * Tags that do not match `revision` come from other servers, and are skipped.
 */
function tags(revision: RegExp) {
  return z.string().regex(TAG_LIST, "expected * or revisions in double quotes")
    .transform((header): Tags =>
      header === "*" ? header : (header.match(TAG) ?? [])
        .flatMap((tag) => revision.exec(tag)?.[1] ?? []).map(Number)
    ).optional();
}

export const conditionHeaders = z.object({
  // Ignore weak tags, which mean that a proxy may have changed the value.
  "if-match": tags(/^"([1-9]\d{0,14})"$/),
  "if-none-match": tags(/^(?:W\/)?"([1-9]\d{0,14})"$/),
});

/** Returns true if a header names the revision of an existing key. */
export function matches(tags: Tags, revision: number): boolean {
  return tags === "*" || tags.includes(revision);
}

/**
 * Returns the condition of a write. If both headers are set, both must hold.
 */
export function toExpectation(
  headers: z.infer<typeof conditionHeaders>,
): KvExpectation | undefined {
  const { "if-match": match, "if-none-match": none } = headers;
  if (match !== undefined && match !== "*") {
    const revisions = match.filter((one) => !matches(none ?? [], one));
    return { type: "oneOf", revisions };
  }
  if (none === undefined) return match && { type: "present" };
  if (none === "*") return { type: "oneOf", revisions: match ? [] : [0] };
  return { type: "noneOf", revisions: match ? [0, ...none] : none };
}

/**
 * A step for resources without an entity tag. It refuses a write whose
 * condition cannot hold.
 */
export function withoutTags(c: KvContext): void {
  if (SAFE_METHODS.has(c.req.method)) return;
  const result = conditionHeaders.safeParse({
    "if-match": c.req.header("if-match"),
    "if-none-match": c.req.header("if-none-match"),
  });
  refuseInvalid({ ...result, target: "header" }, c);
  if (toExpectation(result.data ?? {})?.type !== "oneOf") return;
  throw new Problem(
    412,
    "preconditionFailed",
    "The condition does not hold: this resource has no entity tag",
  );
}
