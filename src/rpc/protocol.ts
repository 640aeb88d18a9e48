/**
 * What `connect` and `rpcApp` agree on.
 *
 * A call that travels alone goes to the route with its name. Several calls go to
 * `SHARED_ROUTE`, and get one result each.
 *
 * The commands of a request share a *receipt*: a session of the group, named
 * after the request's nonce. The first copy of the request to commit decides,
 * position by position, which calls run. All other copies get its results.
 *
 * @module
 */
import type { InputIssue, ProposalOutcome } from "../contracts/errors.ts";
import type { LogIndex } from "../core/types.ts";

export const SHARED_ROUTE = "$batch";
/** Equals `MAX_BATCH_CALLS`, whose module the client must not import. */
export const MAX_SHARED_CALLS = 100;
export const MAX_BODY_BYTES: number = 1 << 20;
/**
 * Limits the JSON of the calls that share a request, in UTF-16 code units. A
 * member has to parse it before it can authorize anything.
 */
export const MAX_SHARED_LENGTH = 15_000;
/** The size of a large response. Compression removes `Content-Length`. */
export const LENGTH_HEADER = "balsa-length";
/** The default timeout of a call, and the longest one of a single request. */
export const TIMEOUT_MS = 10_000;
/** How often a stream proves that its member can reach a quorum. */
export const PING_MS = 3_000;

export interface SentCall {
  readonly name: string;
  /** JSON, with the tags of `codec/json.ts`. */
  readonly input?: unknown;
  readonly idempotencyKey?: string | undefined;
  /** The `digest` of the result that a live query already has. */
  readonly seen?: string | undefined;
}

/** Names the receipt of a request. `prepare` only asks for an `afterIndex`. */
export type Once =
  | "prepare"
  | { readonly nonce: string; readonly afterIndex: LogIndex };

export interface Result {
  readonly value?: unknown;
  readonly error?: {
    readonly code: string | number;
    readonly message: string;
    readonly outcome?: ProposalOutcome | undefined;
    readonly issues?: readonly InputIssue[] | undefined;
    readonly data?: unknown;
    /** Distinguishes a handler's codes from those of a `RaftError`. */
    readonly handler?: "refused" | "failed";
    /** Set if the receipt holds the error, so that it applies to every copy. */
    readonly isFinal?: true;
  };
}

/** The result of a call that travels alone is the body itself. */
export interface ResponseBody extends Result {
  /** `null` means that the call needs a new request, and had no effect in this one. */
  readonly results?: readonly (Result | null)[];
  /** A committed index, for `afterIndex` of later commands. */
  readonly index?: LogIndex | undefined;
  /** How long the group is expected to accept `index`. */
  readonly indexMs?: number | undefined;
  /** Present if the member has served a call, even if its handler threw. */
  readonly isLeader?: boolean;
}

/** An event of `POST /live`. An error is the last one of its query. */
export interface LiveMessage {
  /** The position of the query in the request. */
  readonly at: number;
  readonly digest?: string;
  /** Absent if the first result equals the one that the client has `seen`. */
  readonly result?: Result;
}

/** `await`, `JSON.stringify` and `String` use these, and must not start a call. */
export function isBuiltInName(name: string): boolean {
  return name in Object.prototype || name === "then" || name === "toJSON";
}
