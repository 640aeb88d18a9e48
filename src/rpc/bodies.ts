/**
 * Reads untrusted request bodies, and writes responses that reveal no internals.
 *
 * @module
 */
import * as z from "zod/mini";
import type { CallOutcome } from "../codec/batch.ts";
import { IDEMPOTENCY_KEY, KEY_HEADER } from "../codec/idempotency_key.ts";
import { fromJson, toJson } from "../codec/json.ts";
import { parseOptions, text, wholeNumber } from "../codec/options.ts";
import {
  httpStatusOf,
  messageOf,
  type ProposalOutcome,
  RaftError,
  type RaftErrorCode,
} from "../contracts/errors.ts";
import { parseJson } from "../host/body_reader.ts";
import type { ReadOptions } from "../host/options.ts";
import {
  MAX_SHARED_CALLS,
  type Once,
  type ResponseBody,
  type Result,
  type SentCall,
} from "./protocol.ts";

/** The body of a request. Inputs are still JSON, see {@linkcode reviveInput}. */
export interface Fields
  extends
    Omit<SentCall, "name">,
    Pick<ReadOptions, "consistency" | "timeoutMs"> {
  /** Replaces `input` and `idempotencyKey` in a shared request. */
  readonly calls?: readonly (SentCall | null)[];
  readonly once?: Once | undefined;
  /** See `Attempt.isFailover`. */
  readonly isFailover?: boolean | undefined;
}

type Explanation = Pick<RaftError, "code" | "issues" | "message">;

const ACTION = "Cannot read the request";
const INPUT = { input: z.optional(z.unknown()) };
const KEYED_INPUT = { ...INPUT, idempotencyKey: z.optional(IDEMPOTENCY_KEY) };
const WAIT = {
  timeoutMs: z.optional(z.number().check(z.positive())),
  isFailover: z.optional(z.boolean()),
};
const READ = {
  ...WAIT,
  consistency: z.optional(z.enum(["linearizable", "lease", "stale"])),
};
const ONCE = z.union([
  z.strictObject({ nonce: text(64), afterIndex: wholeNumber(0) }),
  z.literal("prepare"),
]);
const SINGLE = {
  command: z.strictObject({ ...KEYED_INPUT, ...WAIT, once: z.optional(ONCE) }),
  query: z.strictObject({ ...INPUT, ...READ }),
};
const SHARED = {
  command: z.strictObject({ calls: listOf(KEYED_INPUT), ...WAIT, once: ONCE }),
  query: z.strictObject({ calls: listOf(INPUT), ...READ }),
};

const LIVE = z.strictObject({
  calls: listOf({ ...INPUT, seen: z.optional(text(32)) }),
});

function listOf<Shape extends typeof INPUT>(shape: Shape) {
  const call = z.strictObject({ name: z.string(), ...shape });
  return z.array(z.nullable(call))
    .check(z.minLength(1), z.maxLength(MAX_SHARED_CALLS));
}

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
  type: "command" | "query" | "live",
  isShared = false,
): Fields {
  const json = parseJson(body);
  const schema: z.ZodMiniType<Fields> = type === "live"
    ? LIVE
    : (isShared ? SHARED : SINGLE)[type];
  let fields: Fields;
  try {
    fields = schema.safeParse(json).data ??
      parseOptions(`expected { "input": … }`, schema, json);
  } catch (error) {
    throw invalid(messageOf(error));
  }
  const idempotencyKey = headers.get(KEY_HEADER.name);
  if (idempotencyKey === null || type !== "command") return fields;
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

export function invalid(why: string, issues?: RaftError["issues"]): RaftError {
  return new RaftError("invalidCommand", `${ACTION}: ${why}`, { issues });
}

export function describeOutcome(outcome: CallOutcome): Result {
  if (outcome.declined !== undefined) {
    const { declined: code, issues, message } = outcome;
    const error = explain({ code, issues, message });
    return { error: { ...error, outcome: "notAppended", isFinal: true } };
  }
  const { error, value } = outcome;
  if (error === undefined) return { value };
  if (!error.isBug) return { error: { ...error, handler: "refused" } };
  const message = "The handler has failed. See the server's log";
  return { error: { code: "internal", message, handler: "failed" } };
}

export function describeError(
  error: RaftError,
  outcome?: ProposalOutcome,
): Result {
  return { error: { ...explain(error), outcome } };
}

function explain({ code, issues, message }: Explanation): Explanation {
  return EXPLAINED.includes(code)
    ? { code, issues, message: message.slice(0, 1_000) }
    : { code, issues: undefined, message: `Cannot serve the call: ${code}` };
}

export function toStatus({ error }: Result): number {
  if (error === undefined) return 200;
  if (error.handler !== undefined) {
    return error.handler === "refused" ? 422 : 500;
  }
  const code = error.code as RaftErrorCode;
  return code === "unknownCommand" ? 404 : httpStatusOf(code);
}

export function respondToError(
  error: RaftError,
  outcome?: ProposalOutcome,
): Response {
  const result = describeError(error, outcome);
  return respond(toStatus(result), encodeBody(result));
}

export function encodeBody(body: ResponseBody): string {
  return JSON.stringify(toJson(body));
}

export function respond(
  status: number,
  body: BodyInit,
  more?: Record<string, string>,
): Response {
  const headers: Record<string, string> = {
    "content-type": "application/json",
    ...more,
  };
  if (status !== 200) headers["cache-control"] = "no-store";
  if (status === 503) headers["retry-after"] = "1";
  return new Response(body, { status, headers });
}
