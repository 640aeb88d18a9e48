/**
 * Parses and checks the target and the headers of requests.
 *
 * @module
 */
import { messageOf } from "@balsa/raft/internal";
import {
  isKvKey,
  KV_LIMITS,
  type KvExpectation,
} from "@balsa/raft/machines/kv";
import * as z from "zod";
import { parseJson } from "../util/json.ts";
import { RECEIVER } from "./receiver.ts";
import { Problem } from "./replies.ts";
import type { RequestEnv } from "./listen.ts";

/** The body of requests without options. It can also be empty. */
export const nothing: z.ZodType<object> = z.strictObject({});

/** Identifies a write, so that the store can detect a retry. */
export interface IdempotencyKey {
  readonly client: string;
  readonly sequence: number;
  /** See the option of `Session.propose`. Only `POST /batch` carries it. */
  readonly afterIndex?: number | undefined;
}

const DEFAULT_LIST_LIMIT = 100;
const KEY_PREFIX = "/kv/";
/** One entity tag of RFC 9110, section 8.8.3. */
const TAG = /(?:W\/)?"[\x21\x23-\x7e\x80-\xff]*"/g;
const TAG_LIST = new RegExp(
  `^[ \\t,]*${TAG.source}(?:[ \\t]*,[ \\t,]*${TAG.source})*[ \\t,]*$`,
);
const REVISION_TAG = /^(?:W\/)?"([1-9]\d{0,14})"$/;
const IDEMPOTENCY_KEY = /^([\x21-\x2e\x30-\x7e]{1,128})\/(\d{1,16})$/;
const LIMIT = /^\d{1,9}$/;
const INTEGER = /^\d+$/;
const NO_QUERY: ReadonlyMap<string, string> = new Map();
const encoder = new TextEncoder();

/**
 * Returns the path and query as the client sent them. Dot segments and
 * percent-encoding stay, so that every key can be addressed.
 */
export function targetOf(request: Request, env?: RequestEnv): string {
  const sent = env?.target ?? request.url;
  if (sent.charCodeAt(0) === 47) return sent;
  const slash = sent.indexOf("/", sent.indexOf("://") + 3);
  return slash < 0 ? "/" : sent.slice(slash);
}

/** Returns the part of a target before the query. */
export function pathOf(target: string): string {
  const end = target.indexOf("?");
  return end < 0 ? target : target.slice(0, end);
}

/**
 * Returns the key in a path below `/kv/`. The key is the whole rest of the
 * path, including slashes, and is percent-decoded once.
 *
 * @throws {Problem} 400, if the encoding or the length is wrong.
 */
export function keyOf(path: string): string {
  const raw = path.slice(KEY_PREFIX.length);
  const key = textOf(raw, "key");
  if (isKvKey(key)) return key;
  const { length } = encoder.encode(key);
  throw new Problem(
    400,
    "badKey",
    `Cannot use the key: it has ${length} bytes, expected 1 to ${KV_LIMITS.maxKeyBytes} without a byte order mark at the start`,
  );
}

/**
 * Parses the query parameters of a target.
 *
 * @throws {Problem} 400, if a parameter is not in `known`, repeated or badly
 *   encoded.
 */
export function queryOf(
  target: string,
  known: readonly string[],
): ReadonlyMap<string, string> {
  const start = target.indexOf("?");
  if (start < 0 || start === target.length - 1) return NO_QUERY;
  const query = new Map<string, string>();
  for (const pair of target.slice(start + 1).split("&")) {
    if (pair === "") continue;
    const equals = pair.indexOf("=");
    const rawName = equals < 0 ? pair : pair.slice(0, equals);
    const rawValue = equals < 0 ? "" : pair.slice(equals + 1);
    const name = textOf(withSpaces(rawName), "query");
    // `KvApp` has checked the receiver.
    if (rawName === RECEIVER) continue;
    if (!known.includes(name) || query.has(name)) {
      throw badRequest(
        `Cannot read the query: parameter "${name}" is ${
          query.has(name) ? "given twice" : "unknown"
        }, expected ${known.join(", ") || "none"}`,
      );
    }
    query.set(name, textOf(withSpaces(rawValue), `query parameter ${name}`));
  }
  return query;
}

/** In a query, a plus sign stands for a space. */
function withSpaces(raw: string): string {
  return raw.includes("+") ? raw.replaceAll("+", "%20") : raw;
}

/**
 * Returns a parameter with a fixed set of values. The first value is the
 * default.
 *
 * @throws {Problem} 400, if the parameter has another value.
 */
export function choiceOf<Choice extends string>(
  query: ReadonlyMap<string, string>,
  name: string,
  ...choices: readonly [Choice, ...Choice[]]
): Choice {
  const value = query.get(name);
  if (value === undefined) return choices[0];
  const found = choices.find((choice) => choice === value);
  if (found !== undefined) return found;
  throw badRequest(
    `Cannot read the query: ${name} is "${value}", expected ${
      choices.join(" or ")
    }`,
  );
}

/**
 * Returns the `limit` parameter.
 *
 * @throws {Problem} 400, if it is out of range.
 */
export function limitOf(query: ReadonlyMap<string, string>): number {
  const value = query.get("limit");
  if (value === undefined) return DEFAULT_LIST_LIMIT;
  const limit = LIMIT.test(value) ? Number(value) : 0;
  if (limit >= 1 && limit <= KV_LIMITS.maxListLimit) return limit;
  throw badRequest(
    `Cannot read the query: limit is "${value}", expected 1 to ${KV_LIMITS.maxListLimit}`,
  );
}

/**
 * Returns a parameter that is an integer, or `undefined` if it is missing.
 * Numbers above the largest safe integer are reduced to it.
 *
 * @throws {Problem} 400, if it is not an integer of at least `least`.
 */
export function integerOf(
  query: ReadonlyMap<string, string>,
  name: string,
  least = 0,
): number | undefined {
  const value = query.get(name);
  if (value === undefined) return undefined;
  const integer = INTEGER.test(value) ? Number(value) : -1;
  if (integer >= least) return Math.min(integer, Number.MAX_SAFE_INTEGER);
  throw badRequest(
    `Cannot read the query: ${name} is "${value}", expected an integer of at least ${least}`,
  );
}

/**
 * Parses a JSON body.
 *
 * @param what What the request does, for the error message.
 * @param maxParts See {@linkcode parseJson}.
 * @throws {Problem} 400, if the body does not match the schema.
 */
export function jsonOf<T>(
  body: Uint8Array,
  schema: z.ZodType<T>,
  what: string,
  maxParts?: number,
): T {
  let json: unknown;
  try {
    json = parseJson(body, maxParts);
  } catch (error) {
    throw badRequest(
      `Cannot ${what}: the body is not valid JSON: ${messageOf(error)}`,
    );
  }
  const parsed = schema.safeParse(json);
  if (parsed.success) return parsed.data;
  const { issues } = parsed.error;
  // A misspelled field causes two issues: an unknown field and a missing field.
  // Report the unknown field.
  for (const issue of issues) {
    if (issue.code !== "unrecognized_keys") continue;
    throw badRequest(`Cannot ${what}: unknown field "${issue.keys[0]}"`);
  }
  const [issue] = issues;
  const path = issue?.path.join(".") ?? "";
  throw badRequest(
    `Cannot ${what}: ${path === "" ? "the body" : path}: ${issue?.message}`,
  );
}

/**
 * Returns the `prefix` or `after` parameter.
 *
 * @throws {Problem} 400, if it is longer than a key can be.
 */
export function prefixOf(
  query: ReadonlyMap<string, string>,
  name: "prefix" | "after",
): string | undefined {
  const value = query.get(name);
  if (value === undefined) return undefined;
  const bytes = encoder.encode(value).length;
  if (bytes <= KV_LIMITS.maxKeyBytes) return value;
  throw badRequest(
    `Cannot read the query: ${name} has ${bytes} bytes, expected at most ${KV_LIMITS.maxKeyBytes}`,
  );
}

/** Returns a header. */
export function headerOf(
  request: Request,
  _env: RequestEnv | undefined,
  name: string,
): string | undefined {
  return request.headers.get(name) ?? undefined;
}

/**
 * Returns the condition of a write. It combines `If-Match` and `If-None-Match`:
 * if the request has both headers, both must hold.
 *
 * @throws {Problem} 400, if a header is not a list of entity tags.
 */
export function conditionOf(
  request: Request,
  env: RequestEnv | undefined,
): KvExpectation | undefined {
  const match = tagsOf(request, env, "if-match");
  const none = tagsOf(request, env, "if-none-match");
  if (match === undefined && none === undefined) return undefined;
  const excluded = none === "*" || none === undefined ? [] : revisionsOf(none);
  if (match !== undefined && match !== "*") {
    const revisions = none === "*" ? [] : revisionsOf(match.filter(isStrong))
      .filter((revision) => !excluded.includes(revision));
    const [revision] = revisions;
    return revision !== undefined && revisions.length === 1
      ? { type: "revision", revision }
      : { type: "oneOf", revisions };
  }
  if (none === "*") {
    return match === "*"
      ? { type: "oneOf", revisions: [] }
      : { type: "absent" };
  }
  if (match !== "*") return { type: "noneOf", revisions: excluded };
  return excluded.length === 0
    ? { type: "present" }
    : { type: "noneOf", revisions: [0, ...excluded] };
}

/**
 * Returns the status for a read of a key at `revision`: 200 for the value, 304
 * if the client has it already, or 412 if `If-Match` fails.
 *
 * @throws {Problem} 400, if a header is not a list of entity tags.
 */
export function readStatus(
  request: Request,
  env: RequestEnv | undefined,
  revision: number,
): 200 | 304 | 412 {
  const match = tagsOf(request, env, "if-match");
  if (
    match !== undefined && match !== "*" &&
    !revisionsOf(match.filter(isStrong)).includes(revision)
  ) return 412;
  const none = tagsOf(request, env, "if-none-match");
  if (none === undefined) return 200;
  return none === "*" || revisionsOf(none).includes(revision) ? 304 : 200;
}

/**
 * Checks the condition of a request to a resource without entity tags. Refuses
 * the request if the condition cannot hold.
 *
 * @throws {Problem} 412, or 400 if a header is not a list of entity tags.
 */
export function refuseTags(
  request: Request,
  env: RequestEnv | undefined,
): void {
  const type = conditionOf(request, env)?.type ?? "any";
  if (type === "any" || type === "present" || type === "noneOf") return;
  throw new Problem(
    412,
    "preconditionFailed",
    "The condition does not hold: this resource has no entity tag",
  );
}

/**
 * Returns the entity tags of a header as the client sent them. `"*"` means any
 * tag.
 */
function tagsOf(
  request: Request,
  env: RequestEnv | undefined,
  name: "if-match" | "if-none-match",
): readonly string[] | "*" | undefined {
  const header = headerOf(request, env, name)?.trim();
  if (header === undefined || header === "*") return header;
  if (TAG_LIST.test(header)) return header.match(TAG) ?? [];
  throw badRequest(
    `Cannot read the condition: ${name} is ${header}, expected * or revisions in double quotes`,
  );
}

/**
 * Returns the revisions in `tags`. Tags that other servers created are skipped,
 * so they match no revision.
 */
function revisionsOf(tags: readonly string[]): number[] {
  return tags.flatMap((tag) => {
    const revision = REVISION_TAG.exec(tag)?.[1];
    return revision === undefined ? [] : [Number(revision)];
  });
}

/**
 * Returns true for a strong tag. A weak tag shows that a proxy may have changed
 * the value.
 */
function isStrong(tag: string): boolean {
  return !tag.startsWith("W/");
}

/**
 * Parses the `Idempotency-Key` header: `<client>/<sequence>`.
 *
 * @throws {Problem} 400, if it is malformed.
 */
export function idempotencyKeyOf(
  header: string | undefined,
): IdempotencyKey | undefined {
  if (header === undefined) return undefined;
  const match = IDEMPOTENCY_KEY.exec(header);
  const sequence = Number(match?.[2]);
  if (match?.[1] !== undefined && Number.isSafeInteger(sequence)) {
    return { client: match[1], sequence };
  }
  throw badRequest(
    `Cannot read Idempotency-Key "${header}": expected <client>/<sequence>, for example till-4/17. The client name can have up to 128 visible ASCII characters, but no slash. The sequence is a whole number up to 2^53 - 1`,
  );
}

/**
 * Percent-decodes ASCII text as UTF-8.
 *
 * @throws {Problem} 400, if the text contains an invalid sequence.
 */
export function textOf(raw: string, what: string): string {
  if (!/^[\x21-\x7e]*$/.test(raw)) {
    throw badRequest(
      `Cannot read the ${what}: it is not percent-encoded ASCII`,
      what,
    );
  }
  if (!raw.includes("%")) return raw;
  try {
    return decodeURIComponent(raw);
  } catch {
    throw badRequest(
      `Cannot read the ${what}: its percent-encoding is not UTF-8`,
      what,
    );
  }
}

function badRequest(message: string, what = ""): Problem {
  return new Problem(400, what === "key" ? "badKey" : "badRequest", message);
}
