/**
 * Builds the HTTP responses: values, results of writes, and errors.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { isRaftError, type ProposalOutcome, RaftError } from "@balsa/raft";
import {
  describeFailure,
  messageOf,
  NOT_CACHED,
  Problem,
} from "@balsa/raft/internal";
import type {
  KvAnswer,
  KvItem,
  KvListAnswer,
  KvResult,
} from "@balsa/raft/machines/kv";

export {
  codeOf,
  noSuchGroup,
  NOT_CACHED,
  Problem,
  SAFE_METHODS,
  unavailable,
} from "@balsa/raft/internal";

const JSON_TYPE = "application/json";

/**
 * An HTTP response as a plain object with a complete body. Creating and sending
 * it needs much less processor time than a standard `Response`.
 */
export interface Content {
  readonly status: number;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: string | Uint8Array<ArrayBuffer> | null;
}

/** The result of a handler. */
export type Reply = Content | Response;

/** Returns true if a reply is not a standard `Response`. */
export function isContent(reply: Reply): reply is Content {
  return !("bodyUsed" in reply);
}

/** Converts a reply to a standard `Response`. */
export function responseOf(reply: Reply): Response {
  return isContent(reply) ? new Response(reply.body, reply) : reply;
}

/** Adds a header to a reply. */
export function withHeader(reply: Reply, name: string, value: string): Reply {
  if (isContent(reply)) {
    return { ...reply, headers: { ...reply.headers, [name]: value } };
  }
  reply.headers.set(name, value);
  return reply;
}

/** Creates a JSON response. */
export function jsonResponse(
  body: unknown,
  init: { status?: number; headers?: Readonly<Record<string, string>> } = {},
): Content {
  return textResponse(JSON.stringify(body), JSON_TYPE, init);
}

/**
 * Creates a text response. It sets `content-length`, because a response to HEAD
 * has no body to take the length from.
 */
export function textResponse(
  text: string,
  type: string,
  init: { status?: number; headers?: Readonly<Record<string, string>> } = {},
): Content {
  return {
    status: init.status ?? 200,
    headers: {
      "content-type": type,
      "content-length": `${Buffer.byteLength(text)}`,
      "cache-control": NOT_CACHED,
      ...init.headers,
    },
    body: text,
  };
}

/** Creates the response to a request that the server cannot read. */
export function badRequest(error: unknown): Content {
  return failureResponse(
    new Problem(400, "badRequest", messageOf(error)),
    "GET",
  );
}

/** Creates the response for a failed request. All errors have this format. */
export function failureResponse(error: unknown, method: string): Content {
  const { body, ...init } = describeFailure(error, method);
  return jsonResponse(body, init);
}

/**
 * Returns the same error with another outcome. Use this if a request consists of
 * several commands. Returns errors of other types unchanged.
 */
export function withOutcome(error: unknown, outcome: ProposalOutcome): unknown {
  if (error instanceof Problem) {
    const { code, headers, message, status } = error;
    const details = { ...error.details, outcome };
    return new Problem(status, code, message, { details, headers });
  }
  if (!isRaftError(error)) return error;
  const { code, leader, message } = error;
  return new RaftError(code, message, { outcome, leader });
}

/** Returns the approximate size of the response with this content, in bytes. */
export function sizeOf(content: KvAnswer | KvResult): number {
  switch (content.type) {
    case "get":
      return content.item?.value.length ?? 0;
    case "list":
      return content.items.reduce((sum, item) => sum + jsonSize(item), 0);
    case "txn":
      return content.results.reduce(
        (sum, result) =>
          sum +
          (result.type === "get" && result.item !== null
            ? jsonSize(result.item)
            : 0),
        0,
      );
    case "batch":
      return content.results.reduce((sum, result) => sum + sizeOf(result), 0);
    case "leases":
      return content.leases.reduce((sum, { keys }) => sum + textSize(keys), 0);
    case "leaseIds":
      return content.leases.join().length;
    case "revoke":
      return textSize(content.deleted);
    default:
      return 0;
  }
}

/** Returns the size of an item in JSON, with its value in base64. */
function jsonSize({ key, value }: KvItem): number {
  return key.length + Math.ceil(value.length * 4 / 3);
}

function textSize(texts: readonly string[]): number {
  return texts.reduce((sum, text) => sum + text.length, 0);
}

/** Creates the response to a read of an existing key. */
export function itemResponse(
  { value, revision }: KvItem,
  status: 200 | 304 | 412,
  freshness: Readonly<Record<string, string>>,
): Content {
  if (status === 412) throw conflict(revision, freshness);
  const headers: Record<string, string> = {
    etag: `"${revision}"`,
    // Caches may store a value, but must validate it before each use. A proxy
    // that compressed the value would make the ETag weak, and useless for
    // `If-Match`.
    "cache-control": "no-cache, no-transform",
    // A 304 response needs this header too, because caches copy its headers to
    // the stored response.
    "content-type": "application/octet-stream",
    // Without this header, a foreign page could load a value as a script and
    // read it that way.
    "x-content-type-options": "nosniff",
    "content-length": `${value.length}`,
  };
  Object.assign(headers, freshness);
  if (status === 200) return { status, headers, body: value };
  delete headers["content-length"];
  return { status, headers, body: null };
}

/** Creates the response to a list request. */
export function listResponse(
  { items, next, revision }: KvListAnswer,
  headers: Readonly<Record<string, string>>,
): Content {
  return jsonResponse({ items: items.map(itemBody), next }, {
    headers: { ...headers, "balsa-revision": `${revision}` },
  });
}

/** Returns an item as JSON responses contain it. */
export function itemBody({ key, revision, value }: KvItem): unknown {
  return { key, value: base64(value), revision };
}

/** Encodes bytes for JSON. */
export function base64(value: Uint8Array): string {
  return Buffer.from(value.buffer, value.byteOffset, value.length)
    .toString("base64");
}

/** Creates the response to a write of one key. */
export function writtenResponse(
  result: KvResult & { readonly type: "put" | "delete" },
): Content {
  const { revision } = result;
  if (result.type === "delete") {
    return jsonResponse({ revision, deleted: result.deleted });
  }
  const body = `{"revision":${revision}}`;
  return {
    status: 200,
    headers: {
      "content-type": JSON_TYPE,
      "cache-control": NOT_CACHED,
      etag: `"${revision}"`,
      "content-length": `${body.length}`,
    },
    body,
  };
}

/**
 * Creates the error for a condition that does not hold.
 *
 * @param revision Revision of the key, or 0 if the key does not exist.
 */
export function conflict(
  revision: number,
  headers: Readonly<Record<string, string>> = {},
): Problem {
  return new Problem(
    412,
    "preconditionFailed",
    revision === 0
      ? "The condition does not hold: the key does not exist"
      : `The condition does not hold: the key is at revision ${revision}`,
    {
      headers: revision === 0 ? headers : { ...headers, etag: `"${revision}"` },
    },
  );
}

/** Creates the error for a read of a missing key. */
export function noSuchKey(
  key: string,
  headers: Readonly<Record<string, string>>,
): Problem {
  return new Problem(
    404,
    "noSuchKey",
    `Cannot read ${JSON.stringify(key)}: the key does not exist`,
    { headers },
  );
}

/** Creates the error for a lease that does not exist or has expired. */
export function noSuchLease(
  lease: number | bigint,
  headers: Readonly<Record<string, string>> = {},
): Problem {
  return new Problem(
    404,
    "noSuchLease",
    `Cannot use lease ${lease}: the lease does not exist or has ended`,
    { headers },
  );
}

/** Creates the error for a write that a full store refuses. */
export function storeFull(): Problem {
  return new Problem(
    507,
    "storeFull",
    "Cannot write: the store has reached --max-store-bytes; delete some keys first, and use a new Idempotency-Key",
  );
}

/** Creates the error for a result of the wrong type. */
export function unexpected(type: string): Error {
  return new Error(
    `Cannot build the response: the store returned a result of type ${type}`,
  );
}

/**
 * Returns the error for a revision that the history no longer contains.
 *
 * @param oldest The oldest revision that can be read.
 */
export function compacted(oldest: number): Problem {
  return new Problem(
    410,
    "compacted",
    `Cannot read the revision: the history begins at revision ${oldest}`,
    { details: { oldest } },
  );
}
