/**
 * Reads untrusted request bodies, and writes responses that reveal no internals.
 *
 * @module
 */
import * as z from "zod/mini";
import { IDEMPOTENCY_KEY, KEY_HEADER } from "../codec/idempotency_key.ts";
import { fromJson, toJson } from "../codec/json.ts";
import { parseOptions, text, wholeNumber } from "../codec/options.ts";
import {
  messageOf,
  type ProposalOutcome,
  RaftError,
  type RaftErrorCode,
} from "../contracts/errors.ts";
import type { Reply } from "../contracts/named_calls.ts";
import type { LogIndex } from "../core/types.ts";
import { parseJson } from "../host/body_reader.ts";
import type { ReadOptions } from "../host/options.ts";
import type { ResponseBody } from "./protocol.ts";

export interface Fields extends Pick<ReadOptions, "consistency" | "timeoutMs"> {
  /** Still JSON, see {@linkcode reviveInput}. */
  readonly input?: unknown;
  readonly idempotencyKey?: string | undefined;
  /**
   * Deduplicates the client's own retries without using up a key. `prepare` runs
   * nothing, and only asks for `afterIndex`.
   */
  readonly once?: "prepare" | {
    readonly nonce: string;
    readonly afterIndex: LogIndex;
  } | undefined;
}

const ACTION = "Cannot read the request";
const SHARED = {
  input: z.optional(z.unknown()),
  timeoutMs: z.optional(z.number().check(z.positive())),
};
const FIELDS = {
  command: z.strictObject({
    ...SHARED,
    idempotencyKey: z.optional(IDEMPOTENCY_KEY),
    once: z.optional(z.union([
      z.strictObject({ nonce: text(64), afterIndex: wholeNumber(0) }),
      z.literal("prepare"),
    ])),
  }),
  query: z.strictObject({
    ...SHARED,
    consistency: z.optional(z.enum(["linearizable", "lease", "stale"])),
  }),
};

/** The messages of other errors can contain addresses, paths or stored data. */
const EXPLAINED: readonly RaftErrorCode[] = [
  "forbidden",
  "invalidCommand",
  "keyReused",
  "storeFull",
  "tooLarge",
  "tooManyKeys",
  "tooSlow",
  "unknownCommand",
];

/** Other sites cannot send JSON without a CORS preflight, which stops CSRF. */
export function checkContentType({ headers }: Request): void {
  const type = headers.get("content-type") ?? "";
  if (/^application\/json\s*(?:;[^,]*)?$/i.test(type)) return;
  throw invalid("expected the content type application/json");
}

/** @throws {RaftError} If the body is too large or malformed. */
export function parseFields(
  { headers }: Request,
  body: string,
  type: "command" | "query",
): Fields {
  const json = parseJson(body);
  let fields: Fields;
  try {
    fields = FIELDS[type].safeParse(json).data ??
      parseOptions(`expected { "input": … }`, FIELDS[type], json);
  } catch (error) {
    throw invalid(messageOf(error));
  }
  const idempotencyKey = headers.get(KEY_HEADER.name);
  if (idempotencyKey === null || type === "query") return fields;
  // In the client's `headers`, one key would apply to all of its calls.
  if (fields.idempotencyKey ?? fields.once) {
    throw invalid(
      "the body already identifies the call, expected no Idempotency-Key header",
    );
  }
  if (z.validate(IDEMPOTENCY_KEY, idempotencyKey)) {
    return { ...fields, idempotencyKey };
  }
  throw invalid("expected a non-empty Idempotency-Key header");
}

/** Returns a new copy. Tags are costly, so a denied request should not get here. */
export function reviveInput(json: unknown): unknown {
  try {
    return fromJson(json);
  } catch (error) {
    throw invalid(messageOf(error));
  }
}

export function invalid(why: string): RaftError {
  return new RaftError("invalidCommand", `${ACTION}: ${why}`);
}

export function describeReply({ error, value }: Reply): ResponseBody {
  if (error === undefined) return { value };
  if (!error.isBug) return { error: { ...error, handler: "refused" } };
  const message = "The handler has failed. See the server's log";
  return { error: { code: "internal", message, handler: "failed" } };
}

export function describeError(
  error: RaftError,
  outcome?: ProposalOutcome,
): ResponseBody {
  const { code } = error;
  const message = EXPLAINED.includes(code)
    ? error.message.slice(0, 1_000)
    : `Cannot serve the call: ${code}`;
  return { error: { code, message, outcome } };
}

export function respondToError(
  error: RaftError,
  outcome?: ProposalOutcome,
): Response {
  const status = error.code === "unknownCommand" ? 404 : error.httpStatus;
  return respond(status, encodeBody(describeError(error, outcome)));
}

export function encodeBody(body: ResponseBody): string {
  return JSON.stringify(toJson(body));
}

export function respond(status: number, body: BodyInit): Response {
  const headers: Record<string, string> = {
    "content-type": "application/json",
  };
  if (status !== 200) headers["cache-control"] = "no-store";
  if (status === 503) headers["retry-after"] = "1";
  return new Response(body, { status, headers });
}
