/**
 * Runs the calls of a request that `authorize` has admitted.
 *
 * @module
 */
import { isOmitted, MAX_INDEX_MS } from "../../codec/batch.ts";
import { sha256 } from "../../codec/checksum.ts";
import { checkSize } from "../../codec/value_size.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type {
  HostQuery,
  NamedCall,
  Reply,
} from "../../contracts/named_calls.ts";
import type { LogIndex } from "../../core/types.ts";
import {
  type HeldOutcome,
  type MemberAccess,
  type RequestPlace,
  type RpcGroup,
  toSession,
} from "../../host/access.ts";
import type { WaitOptions } from "../../host/options.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import {
  describeError,
  describeOutcome,
  type ParsedRequest,
} from "./bodies.ts";
import { type RpcOperation, runCall, toRemoteError } from "./calls.ts";
import { type ResponseBody, type Result, TIMEOUT_MS } from "../protocol.ts";

type AdmittedCall = NamedCall & { readonly caller: string };
/**
 * An admitted call, the error of a refused one, or `null` for a call that the
 * client has withdrawn.
 */
export type CallDecision = AdmittedCall | Result | null;

type ReadMode = Pick<ParsedRequest, "consistency"> & { wantsCbor: boolean };
/** Settles with the result of a call, or with `null` to hand it back. */
type PendingResult = Promise<Result | null> | null;
/** Runs an operation. The caller picks the `T` that the operation returns. */
type RunOperation = <T>(operation: RpcOperation) => Promise<T>;

/** The positions of a request that use up their numbers together. */
interface SessionRange {
  /** Its `first` is the number of position `from`. */
  readonly place: RequestPlace;
  readonly from: number;
  readonly to: number;
}

interface RunOptions {
  readonly session: SessionRange | undefined;
  readonly wantsCbor: boolean;
}

interface IndexSample {
  readonly at: number;
  readonly index: LogIndex;
}

/**
 * Limits the results of the queries in a shared response. Results that do not fit are left
 * out, because they would delay the small ones on a slow link, and a hundred
 * large ones would not fit in memory.
 */
const MAX_RESULT_BYTES = 60 << 10;
/**
 * The index in a response must stay usable even if the write rate grows by this
 * factor.
 */
const RATE_MARGIN = 8;
const SAMPLE_MS = 1_000;

/**
 * The earlier refusal may have been temporary, so this does not blame the caller.
 * An earlier call with its key may have run.
 */
const OVERTAKEN: Result = {
  error: {
    code: "timeout",
    message:
      "Cannot run the call in order: an earlier attempt was refused, as when authorize throws, and later commands have gone ahead",
    outcome: "unknown",
    isFinal: true,
  },
};

const utf8 = new TextEncoder();

export function isAdmitted(admission: CallDecision): admission is AdmittedCall {
  return admission !== null && "caller" in admission;
}

export class AdmittedCalls {
  readonly #member: AnyGroup;
  readonly #access: MemberAccess;
  readonly #isReplaceable: boolean;
  #samples: { readonly older: IndexSample; readonly newer: IndexSample };

  constructor(member: AnyGroup, access: MemberAccess, isReplaceable: boolean) {
    this.#isReplaceable = isReplaceable;
    this.#member = member;
    this.#access = access;
    const sample = {
      at: access.host.clock.now(),
      index: access.core.commitIndex,
    };
    this.#samples = { older: sample, newer: sample };
  }

  /** Returns the newest number that this member has applied in a session. */
  findNewest(place: RequestPlace): number {
    return this.#access.runner.sessions.newest(toSession(place));
  }

  /** Proposes the commands before it first yields. */
  async run(
    admissions: readonly CallDecision[],
    { consistency, hints, once, order, timeoutMs = Infinity, type }:
      ParsedRequest,
    { session, wantsCbor }: RunOptions,
  ): Promise<ResponseBody> {
    const { core, runner } = this.#access;
    // The callers' own signals stay on the client.
    const wait = hints?.hasOnlySignal
      ? { signal: new AbortController().signal }
      : { timeoutMs: Math.min(timeoutMs, TIMEOUT_MS) };
    const run = <T>(operation: RpcOperation) =>
      runCall(this.#member, { ...wait, ...operation }) as Promise<T>;
    const calls = admissions.map((call) => isAdmitted(call) ? call : null);
    const results = admissions.map((call) => isAdmitted(call) ? null : call);
    // A late copy from before a restore must not follow newer sessions.
    if (
      order?.historyId !== undefined && order.historyId !== runner.historyId
    ) {
      const { restoredThrough = 0 } = core.conf;
      const newest = session ? this.findNewest(session.place) : 0;
      return { results, newest, restoredThrough, ...this.#describeLog() };
    }
    const pending = type === "query"
      ? readAll(run, calls, { consistency, wantsCbor })
      : session
      ? this.#proposeInOrder(calls, session, wait)
      : proposeAll(run, calls, once === "prepare");
    let hasServed = false;
    await Promise.all(pending.map((result, at) =>
      result?.then((served) => {
        hasServed = true;
        results[at] = served;
      }, (error) => {
        if (!isRaftError(error)) throw error;
        const { outcome = "unknown" } = error;
        results[at] = describeError(
          error,
          type === "query" ? undefined : outcome,
        );
      })
    ));
    const body = {
      results,
      ...session && { newest: this.findNewest(session.place) },
    };
    if (!hasServed) return body;
    // A stale read does not show that the member's index is recent.
    return consistency === "stale"
      ? { results, isLeader: core.role === "leader" }
      : { ...body, ...this.#describeLog() };
  }

  #proposeInOrder(
    calls: readonly (AdmittedCall | null)[],
    { from, place, to }: SessionRange,
    wait: WaitOptions,
  ): PendingResult[] {
    const member = this.#member as RpcGroup;
    const outcomes = Promise.try(() =>
      member.commandsInOrder(calls.slice(from, to), place, wait)
    );
    const describe = (outcome: HeldOutcome) => {
      if (isRaftError(outcome)) throw outcome;
      if (outcome === undefined) return null;
      return isOmitted(outcome) ? OVERTAKEN : describeOutcome(outcome);
    };
    return calls.map((call, at) =>
      call &&
      outcomes.then((all) => describe(all[at - from])).catch((error) => {
        throw toRemoteError(member, error);
      })
    );
  }

  /**
   * Returns the commit index, and how long clients may use it as `afterIndex`.
   * The group remembers a fixed number of sessions, so that time shrinks as the
   * write rate grows.
   */
  #describeLog(): ResponseBody {
    const { core: { commitIndex: index, role }, host: { clock }, runner } =
      this.#access;
    const now = clock.now();
    const { newer } = this.#samples;
    if (now - newer.at >= SAMPLE_MS) {
      this.#samples = { older: newer, newer: { at: now, index } };
    }
    const { older } = this.#samples;
    const perMs = (index - older.index) / Math.max(now - older.at, SAMPLE_MS);
    const { maxClients, maxResults, maxRetiredClients } = runner.sessionLimits;
    const remembered = Math.min(maxClients, maxResults) + maxRetiredClients;
    const ms = Math.floor(remembered / (RATE_MARGIN * perMs));
    const { historyId } = runner;
    return {
      isLeader: role === "leader",
      index,
      indexMs: ms < MAX_INDEX_MS ? ms : MAX_INDEX_MS,
      ...this.#isReplaceable && historyId && { historyId },
    };
  }
}

function readAll(
  run: RunOperation,
  calls: readonly (AdmittedCall | null)[],
  { consistency, wantsCbor }: ReadMode,
): PendingResult[] {
  const isShared = calls.filter((call) => call).length > 1;
  const options = { consistency };
  let bytesLeft = MAX_RESULT_BYTES;
  return calls.map((call) => {
    if (call === null) return null;
    const { name, input, caller } = call;
    const query: HostQuery = { name, input, caller, wantsCbor };
    return run<Reply>({ type: "read", query, options }).then((reply) => {
      const bytes = isShared ? checkSize(reply, Infinity) : 0;
      if (bytes > bytesLeft) return null;
      bytesLeft -= bytes;
      return wantsCbor && reply.error === undefined
        ? { cbor: reply.value as Uint8Array }
        : describeOutcome(reply);
    });
  });
}

/** Serves commands without a session. */
function proposeAll(
  run: RunOperation,
  calls: readonly (AdmittedCall | null)[],
  isPrepare: boolean,
): PendingResult[] {
  if (isPrepare) {
    const prepared = run({ type: "commitIndex" }).then(() => ({ value: null }));
    return calls.map((call) => call && prepared);
  }
  return calls.map((command) =>
    command && run<Reply>({ type: "command", command }).then(describeOutcome)
  );
}

export function digestJson(json: unknown): string {
  const digest = sha256(utf8.encode(JSON.stringify(json)));
  return digest.subarray(0, 15).toBase64();
}
