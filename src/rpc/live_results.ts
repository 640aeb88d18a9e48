/**
 * Streams the results of one request's live queries.
 *
 * @module
 */
import { isRaftError, type RaftError } from "../contracts/errors.ts";
import type { NamedCall, Reply } from "../contracts/named_calls.ts";
import { joinBytes } from "../util/bytes.ts";
import type { RpcGroup } from "../host/access.ts";
import { type CallDecision, isAdmitted } from "./admitted_calls.ts";
import { describeError, describeOutcome, encodeBody } from "./bodies.ts";
import { toRemoteError } from "./calls.ts";
import type { StreamContent } from "./feeds.ts";
import type { LargeBodies } from "./large_bodies.ts";
import type { RequestBody, Result } from "./protocol.ts";

/** A stream counts as one more reader for so many queries, or characters of input. */
export const READER_QUERIES = 10;
const READER_LENGTH = 4_000;
const PING = "event: ping\ndata: null\n\n";

interface LiveRequest extends RequestBody {
  readonly admissions: readonly CallDecision[];
  /** The identity whose share of the limits the stream uses. */
  readonly caller: string;
  /** Of the body. */
  readonly length: number;
}

const utf8 = new TextEncoder();

/** Holds one result at a time, and of the earlier ones only their digests. */
export function streamResults(
  member: RpcGroup,
  large: LargeBodies,
  { admissions, caller, calls, hints, length }: LiveRequest,
): StreamContent {
  const live = member.liveQueries;
  const seen = calls.map((call) => call?.seen);
  const admitted = new Map<number, NamedCall>();
  admissions.forEach((admission, at) =>
    isAdmitted(admission) && admitted.set(at, admission)
  );
  const unanswered = new Set(admitted.keys());
  const encode = async (result: Result, at: number) => {
    const json = large.encode(
      result,
      caller,
      hints?.isExact ? "exactJson" : "json",
    );
    const digest = await large.digest(json, caller);
    // Until a whole event arrives, the client keeps trying other members, whose
    // downloads would compete on a slow link.
    const ping = unanswered.size === admitted.size ? PING : "";
    const isFirst = unanswered.delete(at);
    // The client needs to know that its result still holds.
    if (digest === seen[at]) {
      return isFirst ? [utf8.encode(formatResult(at))] : [];
    }
    seen[at] = digest;
    const head = `${ping}data: {"at":${at},"digest":"${digest}","result":`;
    const parts = [utf8.encode(head), json, utf8.encode("}\n\n")];
    return large.hold(joinBytes(parts), caller);
  };
  const format = (outcome: Reply | RaftError, at: number, end: () => void) => {
    // Only for a query's own error, such as a result that finds no room.
    const fail = (error: unknown) => {
      if (!isRaftError(error) || calls.length === 1) throw error;
      end();
      return encode(describeError(error), at);
    };
    if (!isRaftError(outcome)) {
      return encode(describeOutcome(outcome), at).catch(fail);
    }
    const { code, retryable } = toRemoteError(member, outcome);
    // A failure of the stream makes the client try the other members.
    if (retryable && code !== "unknownCommand") throw outcome;
    return fail(outcome);
  };
  return {
    weight: Math.ceil(
      Math.max(calls.length / READER_QUERIES, length / READER_LENGTH),
    ),
    // A read barrier for every ping would keep the group from quiescing.
    isCurrent: () => live.isCurrent,
    async send(write, signal) {
      const refusals = formatRefusals(admissions);
      if (refusals !== "") await write([utf8.encode(refusals)]);
      for await (const body of live.follow(admitted, signal, format)) {
        await write(body);
      }
    },
  };
}

/** Returns an event for each query that is not admitted. */
export function formatRefusals(admissions: readonly CallDecision[]): string {
  return admissions.map((admission, at) =>
    admission === null || isAdmitted(admission)
      ? ""
      : formatResult(at, `,"result":${encodeBody(admission)}`)
  ).join("");
}

/** See `LiveMessage`. */
function formatResult(at: number, fields = ""): string {
  return `data: {"at":${at}${fields}}\n\n`;
}
