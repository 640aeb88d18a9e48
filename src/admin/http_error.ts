/**
 * The error responses of HTTP servers.
 *
 * @module
 */
import { isRaftError, messageOf, withAction } from "../contracts/errors.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import { partsOf, phraseOf, withPhrase, type Words } from "../util/phrase.ts";
import { isInstance } from "../util/realm.ts";
import type { ErrorBody } from "./schemas.ts";

/** An error that maps to an HTTP response. */
export class HttpError extends Error {
  /** The HTTP status. */
  readonly status: number;
  /** The machine-readable `code` in the response body. */
  readonly code: string;
  /** Additional headers. */
  readonly headers: Readonly<Record<string, string>>;
  /** Additional fields of `error` in the response body. */
  readonly details: Readonly<Record<string, unknown>>;

  constructor(
    status: number,
    code: string,
    message: Words,
    { details = {}, headers = {} }: Partial<
      Pick<HttpError, "details" | "headers">
    > = {},
  ) {
    super(`${message}`);
    withPhrase(this, message);
    this.name = "HttpError";
    this.status = status;
    this.code = code;
    this.headers = headers;
    this.details = details;
  }
}

/** Methods that never change data. */
export const SAFE_METHODS: ReadonlySet<string> = new Set([
  "GET",
  "HEAD",
  "OPTIONS",
]);

/** `Retry-After` of temporary errors, in seconds. */
const RETRY_AFTER_SECONDS = "1";

/**
 * `Cache-Control` of responses that caches must not store. Without this header,
 * caches may store some responses indefinitely, even errors.
 */
export const NOT_CACHED = "no-store";

/** The parts of an error response. */
export interface HttpFailure {
  readonly status: number;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: ErrorBody;
}

/** Creates an error after which the client should retry its request. */
export function unavailable(
  code: string,
  message: string,
  details: HttpError["details"] = {},
): HttpError {
  const headers = { "retry-after": RETRY_AFTER_SECONDS };
  return new HttpError(503, code, message, { details, headers });
}

/** Creates the error for a malformed request. */
export function badRequest(message: Words): HttpError {
  return new HttpError(400, "badRequest", message);
}

export function noSuchGroup(
  group: number | string,
  movedTo?: string,
): HttpError {
  const state = movedTo ? `has moved to "${movedTo}"` : "does not exist";
  return new HttpError(404, "noSuchGroup", `Group ${group} ${state}`);
}

/**
 * Responds to OPTIONS with the allowed methods.
 *
 * @throws {HttpError} 405 for other methods.
 */
export function otherMethod(
  method: string,
  path: string,
  allow: string,
): Response {
  const headers = { allow, "cache-control": NOT_CACHED };
  if (method === "OPTIONS") return new Response(null, { status: 204, headers });
  const message = `Cannot ${method} ${path}: this route accepts only ${allow}`;
  throw new HttpError(405, "wrongMethod", message, { headers });
}

/**
 * Confirms the quorum with a linearizable read before a change, so that a
 * failure can be reported as `notAppended`.
 *
 * @param action What the error calls the change, such as `create group 7`.
 * @throws {RaftError} If no quorum responds in time.
 */
export async function requireQuorum(
  member: Pick<AnyGroup, "barrier">,
  action: string,
  timeoutMs: number,
): Promise<void> {
  await member.barrier({ timeoutMs }).catch((cause) => {
    if (!isRaftError(cause)) throw cause;
    // `groupMoving` also confirms the quorum, because a fenced group rejects a
    // read only after its quorum has responded.
    if (cause.code === "groupMoving") return;
    throw withAction(cause, `Cannot ${action}`, { outcome: "notAppended" });
  });
}

/** Returns the parts of each text, unless `balsa` has nothing to format. */
export function listParts(all: readonly Words[]): { parts?: unknown[] } {
  const parts = all.map(partsOf);
  return parts.flat().some((one) => one.command ?? one.option) ? { parts } : {};
}

/** Returns the `code` in the response for a failed request. */
export function errorCode(error: unknown): string {
  return error instanceof HttpError || isRaftError(error)
    ? error.code
    : "internal";
}

/**
 * Describes the response for a failed request. For a write, `outcome` tells the
 * client whether the write may still take effect. An `HttpError` means that
 * nothing was written.
 */
export function describeFailure(error: unknown, method: string): HttpFailure {
  const isWrite = !SAFE_METHODS.has(method);
  const fields = isInstance(error, Error) && listParts([phraseOf(error)]);
  const text = { code: errorCode(error), message: messageOf(error), ...fields };
  if (error instanceof HttpError) {
    const { details, headers, status } = error;
    const outcome = isWrite ? "notAppended" : undefined;
    return {
      status,
      headers,
      body: { error: { ...text, outcome, ...details } },
    };
  }
  const known = isRaftError(error) ? error : undefined;
  const status = known?.httpStatus ?? 500;
  // A write can fail with the error of an internal read, which has no outcome.
  const outcome = known?.outcome ?? (isWrite ? "unknown" : undefined);
  const headers: Record<string, string> = {};
  const isTemporary = status === 503 && text.code !== "noState";
  if (isTemporary) headers["retry-after"] = RETRY_AFTER_SECONDS;
  const moved = known?.movedTo && { movedTo: known.movedTo };
  return { status, headers, body: { error: { ...text, outcome, ...moved } } };
}
