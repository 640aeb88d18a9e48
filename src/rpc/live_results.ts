/**
 * Streams the results of one request's live queries.
 *
 * @module
 */
import { sha256 } from "../codec/checksum.ts";
import { isRaftError, type RaftError } from "../contracts/errors.ts";
import type { NamedCall, Reply } from "../contracts/named_calls.ts";
import type { LiveQueries } from "../host/calls/live_queries.ts";
import { toBase64 } from "../util/bytes.ts";
import { type Admission, isAdmitted } from "./admitted_calls.ts";
import { describeError, describeOutcome, encodeBody } from "./bodies.ts";
import type { StreamContent } from "./feeds.ts";
import type { LargeBodies } from "./large_bodies.ts";
import type { Result, SentCall } from "./protocol.ts";

/** A stream counts as one more reader for so many queries, or characters of input. */
const READER_QUERIES = 10;
const READER_LENGTH = 4_000;

interface LiveRequest {
  readonly admissions: readonly Admission[];
  readonly calls: readonly (SentCall | null)[];
  /** The identity whose share of the limits the stream uses. */
  readonly caller: string;
  /** Of the body. */
  readonly length: number;
}

const utf8 = new TextEncoder();

/** Holds one result at a time, and of the earlier ones only their digests. */
export function streamResults(
  live: LiveQueries,
  large: LargeBodies,
  { admissions, caller, calls, length }: LiveRequest,
): StreamContent {
  const seen = calls.map((call) => call?.seen);
  const admitted = new Map<number, NamedCall>();
  admissions.forEach((it, at) => isAdmitted(it) && admitted.set(at, it));
  const unanswered = new Set(admitted.keys());
  const encode = (result: Result, at: number) => {
    const text = large.encode(result, caller);
    const digest = toBase64(sha256(utf8.encode(text)).subarray(0, 15));
    const isFirst = unanswered.delete(at);
    // The client needs to know that its result still holds.
    if (digest === seen[at]) return isFirst ? formatResult(at) : undefined;
    seen[at] = digest;
    return large.hold(
      formatResult(at, `,"digest":"${digest}","result":${text}`),
      caller,
    );
  };
  const format = (outcome: Reply | RaftError, at: number) => {
    if (!isRaftError(outcome)) return encode(describeOutcome(outcome), at);
    const isOwn = !outcome.retryable || outcome.code === "unknownCommand";
    // A failure of the stream makes the client try the other members.
    if (!isOwn || calls.length === 1) throw outcome;
    return encode(describeError(outcome), at);
  };
  return {
    weight: Math.ceil(
      Math.max(calls.length / READER_QUERIES, length / READER_LENGTH),
    ),
    // A read barrier for every ping would keep the group from quiescing.
    isCurrent: () => live.isCurrent,
    async send(write, signal) {
      for (const [at, it] of admissions.entries()) {
        if (it === null || isAdmitted(it)) continue;
        await write([
          utf8.encode(formatResult(at, `,"result":${encodeBody(it)}`)),
        ]);
      }
      for await (const body of live.follow(admitted, signal, format)) {
        if (body === undefined) continue;
        await write(typeof body === "string" ? [utf8.encode(body)] : body);
      }
    },
  };
}

/** See `LiveMessage`. */
function formatResult(at: number, fields = ""): string {
  return `data: {"at":${at}${fields}}\n\n`;
}
