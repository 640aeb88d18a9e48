/**
 * Reads untrusted request bodies, and writes responses that reveal no internals.
 *
 * @module
 */
import * as z from "zod/mini";
import type { CallOutcome } from "../../codec/batch.ts";
import { IDEMPOTENCY_KEY, KEY_HEADER } from "../../codec/idempotency_key.ts";
import { fromJson, toJson } from "../../codec/json.ts";
import { parseOptions, text, wholeNumber } from "../../codec/options.ts";
import { decodeUntrusted, viewUntrusted } from "../../codec/untrusted_cbor.ts";
import { classifyRefusal } from "../../codec/value_size.ts";
import {
  httpStatusOf,
  MAX_REFUSAL_LENGTH,
  messageOf,
  type ProposalOutcome,
  RaftError,
  type RaftErrorCode,
} from "../../contracts/errors.ts";
import { parseJson } from "../../http/body_reader.ts";
import { readQuery } from "../../http/query.ts";
import { clip } from "../../util/clip.ts";
import { isInstance, isPlainObject } from "../../util/realm.ts";
import { noop } from "../../util/tasks.ts";
import {
  CBOR_TYPE,
  MAX_SHARED_BYTES,
  MAX_SHARED_CALLS,
  needsOtherRelease,
  type RequestBody,
  type ResponseBody,
  type Result,
  type SentCall,
} from "../protocol.ts";

/** The body of a request. Inputs are still encoded, see {@linkcode reviveInput}. */
export interface ParsedRequest extends RequestBody<unknown> {
  /** True if the body was a single call. The response is then a single result. */
  readonly isSingle?: true;
  /** True if the body was CBOR. Its sender also reads `toTypedJson`. */
  readonly isCbor?: boolean;
}

type ErrorDetails =
  & Pick<RaftError, "code" | "issues" | "message">
  & Partial<Pick<RaftError, "movedTo">>;

const ACTION = "Cannot read the request";
const EXPECTED = `expected { "name": …, "input": … }`;
/** Allowance for the fields of a request other than `calls`. */
export const ENVELOPE_LENGTH = 1_000;
/**
 * Limits the keys of a `Map` or `Set` in an input. Even if all their hashes
 * collide, inserting this many takes only milliseconds.
 */
export const MAX_KEYS = 1_000;

export const EVENT_HEADERS = {
  "content-type": "text/event-stream",
  "cache-control": "no-store, no-transform",
  // Keeps nginx from buffering the events.
  "x-accel-buffering": "no",
};

const CALL = { name: z.string(), input: z.optional(z.unknown()) };
const KEYED_CALL = { ...CALL, idempotencyKey: z.optional(IDEMPOTENCY_KEY) };
const SESSION = z.strictObject({ nonce: text(64), afterIndex: wholeNumber(0) });
const ORDER = z.strictObject({
  first: wholeNumber(1).check(z.lte(2 ** 48)),
  after: wholeNumber(0),
  afterMs: wholeNumber(0),
  historyId: z.optional(text(64)),
}).check(z.refine(({ after, first }) => after < first, "after below first"));
const HINTS = {
  hints: z.optional(
    z.object({
      acceptsParts: z.optional(z.boolean()),
      hasOnlySignal: z.optional(z.boolean()),
    }),
  ),
};
const WAIT = {
  ...HINTS,
  timeoutMs: z.optional(z.number().check(z.positive())),
};
const READ = {
  ...WAIT,
  consistency: z.optional(z.enum(["linearizable", "lease", "stale"])),
};
const ONCE = {
  once: z.union([SESSION, z.literal("prepare")]),
  order: z.optional(ORDER),
};
const SINGLE = {
  command: z.strictObject({ ...KEYED_CALL, ...WAIT }),
  query: z.strictObject({ ...CALL, ...READ }),
};
const SHARED = z.discriminatedUnion("type", [
  z.strictObject({ ...listOf("command", KEYED_CALL), ...WAIT, ...ONCE }),
  z.strictObject({ ...listOf("query", CALL), ...READ }),
  z.strictObject({
    ...listOf("live", { ...CALL, seen: z.optional(text(32)) }),
    ...HINTS,
  }),
]);

function listOf<Shape extends typeof CALL>(
  type: ParsedRequest["type"],
  shape: Shape,
) {
  const calls = z.array(z.nullable(z.strictObject(shape)))
    .check(z.minLength(1), z.maxLength(MAX_SHARED_CALLS));
  return { type: z.literal(type), calls };
}

/**
 * The codes whose messages are sent to the caller. Other messages can contain
 * addresses, paths or stored data.
 */
const PUBLIC_MESSAGE_CODES: readonly RaftErrorCode[] = [
  "forbidden",
  "invalidCommand",
  "keyReused",
  "storeFull",
  "tooLarge",
  "tooManyKeys",
  "tooSlow",
  "unknownCommand",
  "unsupported",
  "unsupportedProtocol",
];

/** Fixed explanations that replace the other messages. */
const REASONS: Partial<Record<RaftErrorCode, string>> = {
  overloaded:
    "the member has too much work. Make fewer calls, and retry with backoff",
  timeout:
    "its timeout has passed. The group may be busy, or may have lost its quorum",
  leadershipLost: "the leader has changed during the call",
  transferring: "the leader is handing over to another member",
  notMember: "the member was removed, or has not joined yet",
  rechecking: "the member is still verifying its state",
  outdated: "the member's release is older than the group's state",
  stopped: "the member has stopped",
  sessionExpired: "the group no longer knows whether it has run the command",
  groupDeleted: "the group was deleted or replaced",
  noLeader: "the member is starting, is checking its release or has no leader",
  noState: "the member is a witness",
  releaseRefused:
    "the member's release was refused, because it cannot use the stored data. The server's log and `balsa explain` say why",
  groupMoving: "the group is moving to another cluster",
  groupMoved: "the group has moved to another cluster",
  unknownGroup: "this cluster has no group with this name",
};

export function hasCborBody({ headers }: Request): boolean {
  return headers.get("content-type") === CBOR_TYPE;
}

/** Other sites can send neither type without a CORS preflight, which stops CSRF. */
export function checkContentType({ headers }: Request): void {
  const type = headers.get("content-type") ?? "";
  if (type === CBOR_TYPE || /^application\/json\s*(?:;[^,]*)?$/i.test(type)) {
    return;
  }
  throw invalid("its content type must be application/json");
}

/**
 * @param isQuery Decides whether a single call is a query or a command.
 * @throws {RaftError} If the body is too large or malformed.
 */
export function parseRequest(
  request: Request,
  body: string | Uint8Array,
  isQuery: (name: string) => boolean,
): ParsedRequest {
  readQuery(request, []);
  const json = typeof body === "string"
    ? parseJson(body)
    : decodeOrRefuse(() => viewUntrusted(body, 0));
  if (!isPlainObject(json)) throw invalid(EXPECTED);
  const parsed = "calls" in json || "type" in json
    ? parseShared(json, body)
    : parseSingle(json, isQuery(json.name as string) ? "query" : "command");
  const fields = { ...parsed, isCbor: typeof body !== "string" };
  if (fields.isCbor && !fields.calls.every(hasCborInput)) {
    throw invalid("in CBOR, an input must be a byte string");
  }
  const idempotencyKey = request.headers.get(KEY_HEADER.name);
  if (idempotencyKey === null || fields.type !== "command") return fields;
  const [call] = fields.calls;
  // The header is only for a single call. If it were set in the `headers`
  // option of `connect`, all calls of that client would have the same key.
  if (!call || !fields.isSingle || call.idempotencyKey !== undefined) {
    throw invalid(
      "the Idempotency-Key header is not allowed, because the body already identifies the call",
    );
  }
  if (z.validate(IDEMPOTENCY_KEY, idempotencyKey)) {
    return { ...fields, calls: [{ ...call, idempotencyKey }] };
  }
  throw invalid("the Idempotency-Key header must not be empty");
}

function hasCborInput(call: SentCall<unknown> | null): boolean {
  return call?.input === undefined || isInstance(call.input, Uint8Array);
}

function parseSingle(json: unknown, type: keyof typeof SINGLE): ParsedRequest {
  const { idempotencyKey, input, name, ...options } = parse<SentCall<unknown>>(
    SINGLE[type],
    json,
  );
  const calls = [{ name, input, idempotencyKey }];
  return { ...options, type, calls, isSingle: true };
}

function parseShared(json: unknown, body: string | Uint8Array): ParsedRequest {
  const fields = parse<ParsedRequest>(SHARED, json);
  if (fields.calls.every((call) => call === null)) {
    throw invalid("it contains no call");
  }
  if (typeof fields.once === "object" && fields.order === undefined) {
    throw new RaftError(
      "unsupportedProtocol",
      `${ACTION}: the client is older than the member. Reload or update the client`,
    );
  }
  const isSmall = body.length <= MAX_SHARED_BYTES + ENVELOPE_LENGTH;
  if (isSmall || fields.calls.length === 1) return fields;
  throw new RaftError(
    "tooLarge",
    `${ACTION}: its calls have more than ${MAX_SHARED_BYTES} bytes`,
  );
}

function parse<T>(schema: z.ZodMiniType<T>, json: unknown): T {
  let result;
  try {
    // Even `safeParse` throws for some values.
    result = schema.safeParse(json);
    return result.data ?? parseOptions(EXPECTED, schema, json);
  } catch (thrown) {
    const refusal = invalid(messageOf(thrown));
    // Unknown fields come from a newer client. `unsupportedProtocol` makes that
    // client try the other members, which may be upgraded already.
    const isNewerClient = Object.is(schema, SHARED) &&
      result?.error?.issues.every(({ code }) => code === "unrecognized_keys");
    throw isNewerClient
      ? new RaftError("unsupportedProtocol", refusal.message)
      : refusal;
  }
}

/**
 * Decodes the CBOR or tagged JSON of an input into a new value. That is expensive, so
 * avoid it for a request that is denied.
 */
export function reviveInput(input: unknown): unknown {
  return decodeOrRefuse(() =>
    isInstance(input, Uint8Array)
      ? decodeUntrusted(input, MAX_KEYS)
      : fromJson(input, MAX_KEYS)
  );
}

function decodeOrRefuse(decode: () => unknown): unknown {
  try {
    return decode();
  } catch (error) {
    throw new RaftError(
      classifyRefusal(error),
      `${ACTION}: ${messageOf(error)}`,
    );
  }
}

export function invalid(why: string): RaftError {
  return new RaftError("invalidCommand", `${ACTION}: ${why}`);
}

export function describeOutcome(outcome: CallOutcome): Result {
  if (outcome.refused !== undefined) {
    const { refused: code, issues, message } = outcome;
    const error = explain({ code, issues, message });
    return { error: { ...error, outcome: "notAppended", isFinal: true } };
  }
  const { error, value } = outcome;
  if (error === undefined) return { value };
  if (!error.isBug) return { error: { ...error, handler: "refused" } };
  // Even the code of an application's exception can reveal internals.
  const code = error.publicMessage === undefined ? "internal" : error.code;
  const message = error.publicMessage ??
    "The handler has failed. See the server's log";
  return { error: { code, message, handler: "failed" } };
}

export function describeError(
  error: RaftError,
  outcome?: ProposalOutcome,
): Required<Pick<Result, "error">> {
  return { error: { ...explain(error), outcome } };
}

function explain(
  { code, issues, message, movedTo }: ErrorDetails,
): ErrorDetails {
  const reason = REASONS[code] ?? `${code}. See the server's log`;
  return PUBLIC_MESSAGE_CODES.includes(code)
    ? { code, issues, message: clip(message, MAX_REFUSAL_LENGTH) }
    : {
      // A client fails over only after a code that its own release knows.
      code: code === "releaseRefused" ? "noState" : code,
      issues: undefined,
      movedTo,
      message: `Cannot serve the call: ${reason}`,
    };
}

export function toStatus({ error }: Result): number {
  if (error === undefined) return 200;
  if (error.handler !== undefined) {
    return error.handler === "refused" ? 422 : 500;
  }
  const code = error.code as RaftErrorCode;
  return needsOtherRelease(code) ? 404 : httpStatusOf(code);
}

export function respondToError(
  error: RaftError,
  outcome?: ProposalOutcome,
): Response {
  const result = describeError(error, outcome);
  return respond(toStatus(result), encodeBody(result));
}

/** Streams server-sent events, and pulls each chunk only on demand. */
export function respondWithEvents(
  chunks: AsyncGenerator<Uint8Array, void>,
): Response {
  const body = new ReadableStream<Uint8Array>(
    {
      async pull(stream) {
        const next = await chunks.next();
        if (next.done) stream.close();
        else stream.enqueue(next.value);
      },
      cancel() {
        chunks.return().catch(noop);
      },
    },
    { highWaterMark: 0 },
  );
  return new Response(body, { headers: { ...EVENT_HEADERS } });
}

export function encodeBody(body: ResponseBody, convert = toJson): string {
  return JSON.stringify(convert(body));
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
