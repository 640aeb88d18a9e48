/**
 * Runs the calls of a request that `authorize` has admitted.
 *
 * @module
 */
import {
  BATCH_NONCE,
  breakChain,
  type ChainLink,
  FULL_LOAD,
  isOmitted,
  MAX_INDEX_MS,
} from "../../codec/batch.ts";
import { sha256 } from "../../codec/checksum.ts";
import { checkSize } from "../../codec/value_size.ts";
import {
  httpStatusOf,
  isRaftError,
  type RaftErrorCode,
} from "../../contracts/errors.ts";
import type {
  HostQuery,
  NamedCall,
  Reply,
} from "../../contracts/named_calls.ts";
import type { LogIndex } from "../../core/types.ts";
import type { BatchResult, MemberAccess } from "../../host/access.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { toBase64 } from "../../util/bytes.ts";
import { describeError, describeOutcome, type Fields } from "./bodies.ts";
import { type RpcOperation, runCall } from "./calls.ts";
import {
  type Once,
  type Order,
  type RequestSession,
  type ResponseBody,
  type Result,
  TIMEOUT_MS,
} from "../protocol.ts";

type AdmittedCall = NamedCall & { readonly caller: string };
/**
 * An admitted call, the error of a refused one, or `null` for a call that the
 * client has withdrawn.
 */
export type CallDecision = AdmittedCall | Result | null;

type ReadMode = Pick<Fields, "consistency"> & { wantsCbor: boolean };
type Results = (Result | null)[];
/** Runs an operation. The caller picks the `T` that the operation returns. */
type RunOperation = <T>(operation: RpcOperation) => Promise<T>;

interface IndexSample {
  readonly at: number;
  readonly index: LogIndex;
}

/**
 * Limits the results in a shared response. Results that do not fit are left
 * out, because they would delay the small ones on a slow link, and a hundred
 * large ones would not fit in memory.
 */
const MAX_SHARED_BYTES = 60 << 10;
/**
 * The index in a response must stay usable even if the write rate grows by this
 * factor.
 */
const RATE_MARGIN = 8;
const SAMPLE_MS = 1_000;

const DEFERRED: Result = {
  error: {
    code: "unreachable",
    message:
      "Cannot serve the call in a shared request: its result is too large",
    isDeferred: true,
  },
};

/**
 * The earlier refusal may have been temporary, so this does not blame the caller.
 * The call may have run under another identity, or an earlier one with its key.
 */
const OVERTAKEN: Result = {
  error: {
    code: "timeout",
    message:
      "Cannot run the call in order: an earlier attempt was refused, and later commands have gone ahead",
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

  /** Returns a function that tells whether this member has applied a request. */
  findRequest(caller: string, nonce: string): () => boolean {
    const { runner } = this.#access;
    let client: string | undefined;
    return () => {
      client ??= digestJson([caller, nonce]);
      const ref = { client, nonce: BATCH_NONCE, sequence: 0, afterIndex: 0 };
      return runner.sessions.firstIndexOf(ref) !== undefined;
    };
  }

  /** Resolves when no copy of a request can run any more. */
  async cancel(
    caller: string,
    { afterIndex, nonce }: RequestSession,
  ): Promise<void> {
    try {
      await runCall(this.#member, {
        type: "commands",
        calls: [],
        client: digestJson([caller, nonce]),
        afterIndex,
        timeoutMs: TIMEOUT_MS,
      });
    } catch (error) {
      // The group refuses the request itself for the same reason.
      if (!isRaftError(error, "sessionExpired")) throw error;
    }
  }

  /** Proposes the commands before it first yields. */
  async run(
    admissions: readonly CallDecision[],
    { consistency, once, hints, timeoutMs: asked = Infinity, type }: Fields,
    wantsCbor: boolean,
  ): Promise<ResponseBody & { readonly results: Results }> {
    const timeoutMs = Math.min(asked, TIMEOUT_MS);
    const run = <T>(operation: RpcOperation) =>
      runCall(this.#member, { timeoutMs, ...operation }) as Promise<T>;
    const results = admissions.map((admission) =>
      isAdmitted(admission) ? null : admission
    );
    once = this.#translateIndex(once, hints?.historyId);
    let load = 0;
    const pending = type === "query"
      ? readAll(run, admissions, { consistency, wantsCbor })
      : proposeAll(run, admissions, { once, order: hints?.order }, (used) => {
        load = Math.max(load, used);
      });
    let [hasServed, hasFailed] = [false, false];
    await Promise.all(pending.map((result, at) =>
      result?.then((served) => {
        hasServed = true;
        results[at] = served;
      }, (error) => {
        if (!isRaftError(error)) throw error;
        hasFailed = true;
        const { outcome = "unknown" } = error;
        results[at] = describeError(
          error,
          type === "query" ? undefined : outcome,
        );
      })
    ));
    if (!hasServed) return { results };
    const isLeader = this.#access.core.role === "leader";
    // A stale read does not show that the member's index is recent.
    if (consistency === "stale") return { results, isLeader };
    // An index tells the client that no copy of its request can still run, but
    // the session of one identity may have failed beside that of another.
    if (hasFailed && typeof once === "object") return { results, isLeader };
    const body = {
      results,
      isLeader,
      ...load >= FULL_LOAD / 2 && { isHeavy: true as const },
      ...this.#describeIndex(),
    };
    const { historyId } = this.#access.runner;
    return this.#isReplaceable && historyId ? { ...body, historyId } : body;
  }

  /**
   * Lowers an `afterIndex` that came from the group that this one has replaced.
   * Such an index may be ahead of this log, and the session table would refuse
   * it. The start of this log is safe, because it precedes every copy of the
   * request in the log. With the commit index, a late copy could run a second
   * time.
   */
  #translateIndex(
    once: Once | undefined,
    historyId: string | undefined,
  ): Once | undefined {
    const { core, runner } = this.#access;
    const isForeign = historyId !== undefined && historyId !== runner.historyId;
    if (typeof once !== "object" || !isForeign) return once;
    const { restoredThrough = 0 } = core.conf;
    return { ...once, afterIndex: Math.min(once.afterIndex, restoredThrough) };
  }

  /**
   * Returns the commit index, and how long clients may use it as `afterIndex`.
   * The group remembers a fixed number of sessions, so that time shrinks as the
   * write rate grows.
   */
  #describeIndex(): Pick<ResponseBody, "index" | "indexMs"> {
    const { core: { commitIndex: index }, host: { clock }, runner } =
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
    return { index, indexMs: ms < MAX_INDEX_MS ? ms : MAX_INDEX_MS };
  }
}

/**
 * Returns a function that reserves room for a result in the response, and
 * returns false if the result does not fit.
 */
function createSizeCheck(
  calls: readonly (AdmittedCall | null)[],
): (answer: unknown) => boolean {
  if (calls.filter((call) => call).length === 1) return () => true;
  let bytesLeft = MAX_SHARED_BYTES;
  return (answer) => {
    const bytes = checkSize(answer, Infinity);
    if (bytes > bytesLeft) return false;
    bytesLeft -= bytes;
    return true;
  };
}

function readAll(
  run: RunOperation,
  admissions: readonly CallDecision[],
  { consistency, wantsCbor }: ReadMode,
): (Promise<Result | null> | null)[] {
  const calls = admissions.map((call) => isAdmitted(call) ? call : null);
  const fits = createSizeCheck(calls);
  const options = { consistency };
  return calls.map((call) => {
    if (call === null) return null;
    const { name, input, caller } = call;
    const query: HostQuery = { name, input, caller, wantsCbor };
    return run<Reply>({ type: "read", query, options }).then((reply) => {
      if (!fits(reply)) return null;
      return wantsCbor && reply.error === undefined
        ? { cbor: reply.value as Uint8Array }
        : describeOutcome(reply);
    });
  });
}

/** @param onLoad Receives the load of each batch. */
function proposeAll(
  run: RunOperation,
  admissions: readonly CallDecision[],
  { once, order }: { once: Once | undefined; order: Order | undefined },
  onLoad: (load: number) => void,
): (Promise<Result | null> | null)[] {
  const calls = admissions.map((call) => isAdmitted(call) ? call : null);
  if (once === "prepare") {
    const prepared = run({ type: "commitIndex" }).then(() => ({ value: null }));
    return calls.map((call) => call && prepared);
  }
  if (once === undefined) {
    return calls.map((command) =>
      command && run<Reply>({ type: "command", command }).then(describeOutcome)
    );
  }
  const propose = (
    name: unknown[],
    calls: (AdmittedCall | null)[],
    link?: ChainLink,
  ) =>
    run<BatchResult>({
      type: "commands",
      calls,
      client: digestJson(name),
      // The session table refuses a wrong index without recording it.
      afterIndex: once.afterIndex,
      link,
    });
  // Each identity has its own session, so that no caller can use another's nonce.
  const callers = new Set(calls.flatMap((call) => call?.caller ?? []));
  const blockedAt = order ? admissions.findIndex(mayBeAdmittedLater) : -1;
  const prefix = blockedAt < 0 ? calls : calls.slice(0, blockedAt);
  // A retry omits the calls that the client will resend, and those have not run.
  const isWhole = blockedAt < 0 && callers.size === 1 &&
    !admissions.includes(null);
  const link = order && toLink(order, isWhole);
  const proposals = new Map(Array.from(callers, (caller) => {
    const own = prefix.map((call) => call?.caller === caller ? call : null);
    return [caller, propose([caller, once.nonce], own, link)];
  }));
  const fits = createSizeCheck(calls);
  return calls.map((call, at) => {
    const proposal = call && proposals.get(call.caller);
    if (!proposal) return null;
    return proposal.then(async ({ load, result }) => {
      onLoad(load);
      let outcome = result[at];
      if (outcome !== undefined && isOmitted(outcome)) {
        // The batch has omitted this call, so propose it alone. If the client
        // resent it under a new nonce, it would wait for `authorize` again. In
        // a lane, it has been overtaken, and must never run if it has not yet.
        const session = [call.caller, once.nonce, at];
        [outcome] = (await propose(session, order ? [] : [call])).result;
        if (outcome === undefined && order) return OVERTAKEN;
        // The leader limits the results of each batch, but not the size of the
        // whole response.
        if (!fits(outcome)) return DEFERRED;
      }
      return outcome === undefined ? null : describeOutcome(outcome);
    });
  });
}

/** True for a refusal after which the client tries again. */
function mayBeAdmittedLater(admission: CallDecision): boolean {
  return admission !== null && !isAdmitted(admission) &&
    httpStatusOf(admission.error?.code as RaftErrorCode) === 503;
}

function toLink({ after, lane, sequence }: Order, isWhole: boolean): ChainLink {
  const link = { sender: lane, sequence, isChained: after !== undefined };
  return isWhole ? link : breakChain(link);
}

export function digestJson(json: unknown): string {
  const digest = sha256(utf8.encode(JSON.stringify(json)));
  return toBase64(digest.subarray(0, 15));
}
