/**
 * Streams the results of one request's live queries.
 *
 * @module
 */
import { isRaftError, type RaftError } from "../../contracts/errors.ts";
import type { AddQuery, Reply } from "../../contracts/named_calls.ts";
import { joinBytes } from "../../util/bytes.ts";
import { noop } from "../../util/tasks.ts";
import type { RpcGroup } from "../../host/access.ts";
import { type CallDecision, isAdmitted } from "./admitted_calls.ts";
import {
  describeError,
  describeOutcome,
  encodeBody,
  type ParsedRequest,
} from "./bodies.ts";
import { toRemoteError } from "./calls.ts";
import { formatEvent } from "./event_cache.ts";
import type { StreamContent, WriteEvents } from "./feeds.ts";
import type { LargeBodies } from "./large_bodies.ts";
import type { DecidedCalls, PendingDecisions } from "./pending_decisions.ts";
import type { Result } from "../protocol.ts";

/**
 * A stream counts as one reader per `READER_QUERIES` queries, or per
 * `READER_LENGTH` characters of its request, whichever gives more.
 */
export const READER_QUERIES = 10;
export const READER_LENGTH = 4_000;
const PING = "event: ping\ndata: null\n\n";

interface LiveRequest extends ParsedRequest {
  readonly first: DecidedCalls;
  /** The queries that join the stream later. */
  readonly pending: PendingDecisions;
  /** The identity whose share of the limits the stream uses. */
  readonly caller: string;
  /** The length of the request body, in characters or bytes. */
  readonly length: number;
}

const utf8 = new TextEncoder();

/** Streams results one at a time, and keeps only the digests of earlier ones. */
export function streamResults(
  member: RpcGroup,
  large: LargeBodies,
  { caller, calls, first, isCbor, length, pending }: LiveRequest,
): StreamContent {
  const live = member.liveQueries;
  const seen = calls.map((call) => call?.seen);
  const answered = new Set<number>();
  const encoding = isCbor ? "typedJson" : "json";
  const encode = async (result: Result, at: number) => {
    const json = large.encode(result, caller, encoding);
    const digest = await large.digest(json, caller);
    // Send a ping before the first result. Until a whole event arrives, the
    // client keeps trying other members, whose downloads would compete on a
    // slow link.
    const ping = answered.size === 0 ? PING : "";
    const isFirst = !answered.has(at);
    answered.add(at);
    // An unchanged first result is confirmed without being sent again.
    if (digest === seen[at]) {
      return isFirst ? [utf8.encode(formatResult(at))] : [];
    }
    seen[at] = digest;
    const head = `${ping}data: {"at":${at},"digest":"${digest}","result":`;
    const parts = [utf8.encode(head), json, utf8.encode("}\n\n")];
    return large.hold(joinBytes(parts), caller);
  };
  const format = (outcome: Reply | RaftError, at: number, end: () => void) => {
    // Ends one query and keeps the stream open. This is only for errors of that
    // query, such as a result that is too large to hold now.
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
      // A late refusal must not interrupt the chunks of a result.
      let written = Promise.resolve();
      const writeInTurn: WriteEvents = (chunks) =>
        written = written.then(() => write(chunks));
      // A write fails only when the stream has ended.
      const start = (add: AddQuery) =>
        admitAll({ first, pending }, add, writeInTurn).catch(noop);
      for await (const body of live.follow(start, signal, format)) {
        await writeInTurn(body);
      }
    },
  };
}

/** Adds or refuses each query as soon as `authorize` has decided on it. */
async function admitAll(
  { first, pending }: Pick<LiveRequest, "first" | "pending">,
  add: AddQuery,
  write: WriteEvents,
): Promise<void> {
  for (let batch = first;; batch = await pending.take()) {
    batch.admissions.forEach((call, at) => isAdmitted(call) && add(at, call));
    const refusals = formatRefusals(batch.admissions);
    if (refusals !== "") await write([utf8.encode(refusals)]);
    if (batch.isLast) return;
  }
}

/**
 * Sends refusals and pings until a query is admitted, and then continues with
 * the stream from `open`. That stream counts toward a caller's limits, so it
 * cannot open before there is a caller.
 */
export async function* streamOnceAdmitted(
  first: DecidedCalls,
  pending: PendingDecisions,
  open: (first: DecidedCalls, caller: string) => Promise<Response>,
): AsyncGenerator<Uint8Array, void> {
  try {
    for await (const batch of pending.batches(first)) {
      const caller = batch.admissions.find(isAdmitted)?.caller;
      if (caller !== undefined) {
        return yield* (await open(batch, caller)).body ?? [];
      }
      yield utf8.encode(formatRefusals(batch.admissions) || PING);
    }
  } catch (error) {
    if (!isRaftError(error)) throw error;
    yield utf8.encode(formatEvent("event: failure", describeError(error)));
  }
}

/** Returns an event for each query that is not admitted. */
function formatRefusals(admissions: readonly CallDecision[]): string {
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
