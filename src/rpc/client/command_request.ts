/**
 * One request with commands, and its retries. Its commands keep their numbers in
 * all copies, so that each runs at most once.
 *
 * @module
 */
import {
  copyError,
  isRaftError,
  MIN_FENCE_MS,
  RaftError,
} from "../../contracts/errors.ts";
import type { LogIndex } from "../../core/types.ts";
import { addCount } from "../../util/maps.ts";
import type { ResponseBody } from "../protocol.ts";
import type { Answer, Attempt, Failure } from "./failover.ts";
import {
  lengthOf,
  type ReadResponse,
  type RemoteCall,
  type RequestContext,
  SharedRequest,
  toLocalFailure,
} from "./shared_request.ts";

/** What a request needs from its session. */
export interface SessionPlace {
  readonly nonce: string;
  /** The number of its first command. */
  readonly first: number;
  /** Returns the last number, or 0, and the last deadline of the requests before it. */
  readonly findPredecessor: () => Record<"last" | "deadline", number>;
  /** Lets later requests go ahead, although this one is still retried. */
  readonly release: () => void;
  readonly progress: SessionProgress;
}

/** What the responses to all requests of a session have shown. */
export interface SessionProgress {
  /** The newest number that has run in any log. */
  newest: number;
  /** The latest response that has reported a restore, and the log that it has replaced. */
  restore?: ResponseBody & { readonly replacedId: string };
}

/** A committed index, and the log that it belongs to. */
interface SessionAnchor {
  readonly index: LogIndex;
  readonly historyId: string | undefined;
}

/** `prepare` includes the inputs only if they fit in about one packet. */
const SMALL_LENGTH = 1_500;
/** An older member can only say which field it does not know. */
const MISMATCH =
  "Cannot run the command: the client, the member and its leader run different releases of Balsa. Upgrade the member and the leader, or update the client if it is the older one";

export class CommandRequest extends SharedRequest {
  /** True if the session has run its last number, so that no late copy can run. */
  isRecorded = false;
  readonly #place: SessionPlace;
  #anchor: SessionAnchor | undefined;
  /** Why each command has failed in an attempt, by the error of that attempt. */
  readonly #failures = new Map<unknown, Map<number, Failure>>();
  readonly #refusals = new Map<number, RaftError>();
  /** Number of attempts that might have run a command. */
  #sentCount = 0;
  #sentAt = 0;
  /** For each position, the attempts that a moving group has proved not to have run. */
  readonly #fencedCounts = new Map<number, number>();

  constructor(
    context: RequestContext,
    calls: readonly RemoteCall[],
    place: SessionPlace,
  ) {
    super(context, calls);
    this.#place = place;
  }

  /** Settles every command that is not handed back. Never rejects. */
  async run(): Promise<void> {
    const { historyId, recentIndex: index } = this.context.sessions;
    try {
      this.#anchor ??= index === undefined
        ? await this.exchange(
          "prepare",
          (attempt) => this.#prepare(attempt).catch(toLocalFailure),
        )
        : { historyId, index };
      this.#followRestore();
      await this.exchange(
        "write",
        (attempt) =>
          this.#write(attempt).catch((error) =>
            // If another attempt may have run a command, the caller needs its outcome.
            this.#sentCount > 1 ? Promise.reject(error) : toLocalFailure(error)
          ),
      );
    } catch (error) {
      this.fail(error);
    }
  }

  /** Rejects the open commands. */
  fail(thrown: unknown): void {
    // The error can be that of any attempt, or a copy with another outcome.
    const failures = this.#failures.get(thrown) ??
      this.#failures.get(isRaftError(thrown) && thrown.cause);
    this.calls.forEach((call, at) => {
      const error = failures?.get(at)?.error ?? thrown;
      if (call) rejectCommand(this.take(at), error, this.#sentCount > 0);
    });
  }

  /** @param maxLength Above it, only the names are sent, to avoid uploading inputs twice. */
  async #prepare(
    attempt: Attempt,
    maxLength = SMALL_LENGTH,
  ): Promise<Answer<SessionAnchor>> {
    const omitsInputs = lengthOf(this.openCalls) > maxLength;
    const names = this.calls.map((call) => call && { name: call.sent.name });
    const failures = new Map<number, Failure>();
    const last = await this.post(
      attempt,
      { type: "command", once: "prepare", ...omitsInputs && { calls: names } },
      (part) => omitsInputs || this.#settle(part, failures),
    );
    const { body: { historyId, index, isLeader, results = [] }, status } = last;
    // With several results, the HTTP status describes only the first one.
    const isBusy = (status === 429 || status > 500) && results.length <= 1;
    if (!omitsInputs || isBusy) this.#settle(last, failures);
    // A refusal may only mean that `authorize` needs the input.
    else if (index === undefined) return await this.#prepare(attempt, Infinity);
    const value = { historyId, index: index ?? 0 };
    // One admitted call is enough.
    const failure = index === undefined && this.#toFailure(failures);
    return failure || { value, leader: isLeader ? attempt.address : undefined };
  }

  async #write(attempt: Attempt): Promise<Answer<void>> {
    const { findPredecessor, first, nonce } = this.#place;
    const { historyId, index: afterIndex } = this.#anchor as SessionAnchor;
    const now = this.#sentAt = this.context.http.clock.now();
    const { deadline, last: after } = findPredecessor();
    const afterMs = Math.ceil(Math.min(Math.max(0, deadline - now), 2 ** 48));
    const order = { first, after, afterMs, historyId };
    const failures = new Map<number, Failure>();
    let isHandedBack = false;
    const settle = (part: ReadResponse) => {
      this.#observe(part.body, historyId);
      isHandedBack ||= [...part.outcomes.values()].includes(null);
      this.#settle(part, failures);
    };
    this.#sentCount++;
    const once = { nonce, afterIndex };
    const last = await this.post(
      attempt,
      { type: "command", once, order },
      settle,
    );
    settle(last);
    const leader = last.body.isLeader ? attempt.address : undefined;
    // A command that is handed back must not fail with another one's error.
    const failure = !isHandedBack && this.#toFailure(failures);
    return failure || { value: undefined, leader };
  }

  /** @param namedId The log that the attempt has named. */
  #observe(body: ResponseBody, namedId = ""): void {
    const { newest = 0, restoredThrough } = body;
    const { first, progress } = this.#place;
    progress.newest = Math.max(progress.newest, newest);
    if (restoredThrough !== undefined) {
      progress.restore = { ...body, replacedId: namedId };
    }
    // A replaced log stops no late copy that names the new one.
    this.isRecorded ||= namedId !== progress.restore?.replacedId &&
      newest >= first + this.calls.length - 1;
  }

  /** Moves to the new log, if a restore has replaced that of the anchor. */
  #followRestore(): void {
    const { first, progress: { newest, restore } } = this.#place;
    if (!restore || restore.replacedId !== this.#anchor?.historyId) return;
    const { historyId, newest: kept = 0, restoredThrough = 0 } = restore;
    // The index may be ahead of the new log. The start of that log precedes every
    // copy of this request there, which a recent index might not.
    const index = Math.min(this.#anchor.index, restoredThrough);
    this.#anchor = { historyId, index };
    this.isRecorded = false;
    // The new log would run these numbers again, after their successors.
    this.calls.forEach((call, at) => {
      if (!call || first + at <= kept || first + at > newest) return;
      this.take(at).reject(rolledBack());
    });
  }

  /** @param failures Receives why each remaining command needs another attempt. */
  #settle(
    { outcomes }: ReadResponse,
    failures: Map<number, Failure>,
  ): void {
    const { first, progress } = this.#place;
    for (const [at, outcome] of outcomes) {
      if (outcome === null) continue;
      if (!("isFinal" in outcome)) {
        if (this.#anchor) this.take(at).resolve(outcome);
      } else if (outcome.isFinal) {
        // An overtaken command fails with the error of its earlier attempt.
        const isOvertaken = outcome.error.code === "timeout";
        this.take(at).reject(
          isOvertaken && this.#refusals.get(at) || outcome.error,
        );
      } else {
        const error = this.#checkOutcome(at, outcome.error);
        // Once its number is used up, only a lost result or an HTTP status is worth a retry.
        const { thrownCount = 0 } = this.calls[at] ?? {};
        const isRefused = this.#sentCount === 1 && thrownCount === 0 &&
          (error.code === "overloaded" || error.code === "unknownCommand");
        const isSkipped = first + at <= progress.newest &&
          (isRefused || thrownCount > 1);
        if (error.retryable && !isSkipped) {
          failures.set(at, { ...outcome, error });
          this.#refusals.set(at, copyError(error, { outcome: "unknown" }));
        } else rejectCommand(this.take(at), error);
      }
    }
  }

  /** Returns why the attempt has failed, if any command needs another one. */
  #toFailure(failures: Map<number, Failure>): Failure | undefined {
    const [failure] = failures.values();
    if (failure === undefined) return;
    this.#failures.set(failure.error, failures);
    // An exception of `authorize` concerns only its own command.
    const hasThrown = this.openCalls.every(({ thrownCount }) =>
      thrownCount > 0
    );
    if (hasThrown) this.#place.release();
    return failure;
  }

  /**
   * Returns an error with the outcome that one response can prove. Browsers and
   * proxies may repeat a request without the client's knowledge, and the
   * duplicate is sure to fail only if the call itself is unacceptable.
   */
  #checkOutcome(at: number, error: RaftError): RaftError {
    const { code } = error;
    // Without an index, later commands begin with `prepare`, which cannot run them.
    if (code === "sessionExpired" || code === "groupMoving") {
      this.context.sessions.forget();
    }
    // A fenced member that is being deleted refuses with another code.
    const isFenced = error.outcome === "notAppended" &&
      (code === "groupMoving" ||
        code === "stopped" && this.#fencedCounts.has(at));
    if (isFenced && this.#sentCount > 0) addCount(this.#fencedCounts, at, 1);
    // All members of a group must have the same `maxEntryBytes`, so a duplicate
    // fails too. That is not true of a proxy's limit, which has no outcome.
    const isUnacceptable = error.outcome === "notAppended" &&
      (code === "invalidCommand" || code === "tooLarge");
    const isRefused = this.#sentCount === 0 ||
      code === "groupMoved" && this.#hasMissedGroup(at) ||
      this.#sentCount === 1 && isUnacceptable;
    return copyError(error, {
      outcome: isRefused ? "notAppended" : "unknown",
      ...code === "unsupportedProtocol" && { message: MISMATCH, cause: error },
    });
  }

  /**
   * Returns true if a call cannot have run before its group moved away: the fenced
   * group has refused all earlier attempts, or the only attempt came after the fence.
   */
  #hasMissedGroup(at: number): boolean {
    const fencedCount = this.#fencedCounts.get(at) ?? 0;
    const tookMs = this.context.http.clock.now() - this.#sentAt;
    return this.#sentCount === fencedCount + 1 &&
      (fencedCount > 0 || tookMs < MIN_FENCE_MS);
  }
}

/**
 * A command with a key has the outcome `unknown` even if it was not sent, because
 * only the leader can tell that no earlier call with that key has succeeded.
 */
export function rejectCommand(
  { reject, sent }: Pick<RemoteCall, "reject" | "sent">,
  error: unknown,
  wasSent = false,
): void {
  const isUnknown = wasSent || sent.idempotencyKey !== undefined;
  reject(
    isUnknown && isRaftError(error)
      ? copyError(error, { outcome: "unknown" })
      : error,
  );
}

/** Returns the error of a command that has not got its turn. */
export function waitedTooLong(): RaftError {
  return new RaftError(
    "timeout",
    "Cannot send the command in order: its time has run out while it waited for an earlier one",
    { outcome: "notAppended" },
  );
}

function rolledBack(): RaftError {
  return new RaftError(
    "sessionExpired",
    "Cannot send the command again: its turn has passed, and a restore has discarded its outcome",
    { outcome: "unknown" },
  );
}
