/**
 * Decides which member a client asks, and when it gives up. It serves calls and
 * feeds, over HTTP and over the RPC of Durable Objects.
 *
 * **Choosing.** An attempt goes to the best-ranked member that is neither busy
 * with this call nor backing off. Another attempt starts when each earlier one
 * has failed, has gone silent, or has used half of its time and is unlikely to
 * finish. Open attempts keep running, and the first response wins.
 *
 * **Giving up.** A call fails when an error is final, or when every member has
 * either refused it or cannot be asked again before the deadline.
 *
 * @module
 */
import {
  isRaftError,
  messageOf,
  type ProposalOutcome,
  RaftError,
} from "../../contracts/errors.ts";
import type { Wait } from "../../host/calls/pending_call.ts";
import { withOutcome } from "../../host/writes/proposal_errors.ts";
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";
import type { Clock } from "../../util/clock.ts";
import { unwrapFetchError } from "../../util/fetch_errors.ts";
import { proxyHint } from "../../util/proxy.ts";
import { needsOtherRelease, TIMEOUT_MS } from "../protocol.ts";

export interface Attempt {
  readonly address: string;
  /** How long the member may take. */
  readonly timeoutMs: number;
  /** Aborts if the answer is no longer needed. */
  readonly signal: AbortSignal;
  /** Reports that a part of the response has arrived. */
  readonly onProgress: (fraction: number) => void;
  /** Reports that the member is working on the rest of the response. */
  readonly onHeartbeat: () => void;
}

export interface Failure<E extends Error = Error> {
  readonly error: E;
  /** True if the member would give the same answer again. */
  readonly isRefusal?: boolean | undefined;
  /** The delay from a `Retry-After` header. */
  readonly retryAfterMs?: number | undefined;
}

export type Answer<T> = Failure | {
  readonly value: T;
  /** The leader's address, if the member reveals it. */
  readonly leader?: string | undefined;
};

export interface FailoverContext {
  readonly addresses: readonly string[];
  readonly clock: Clock;
  /** Returns a function that reports the current connection to an address as silent. */
  readonly trackConnection?: ((address: string) => () => void) | undefined;
}

type CallScope = (() => string) | undefined;

/**
 * Determines the `outcome` of a failure. `prepare` is the request that fetches
 * an index before a write, and never runs a command.
 */
export type CallKind = "read" | "prepare" | "write";

interface CallPlan<T> extends Wait {
  readonly kind: CallKind;
  /** The size of the request. An upload shows no progress, so it gets more time. */
  readonly bytes?: number;
  /** A `retryAfterMs` also holds back later calls with the same scope. */
  readonly scope?: CallScope;
  /** Rejects if no response arrives. */
  readonly send: (attempt: Attempt) => Promise<Answer<T>>;
}

/** The presumed number of members behind a load balancer. */
const BALANCED_MEMBERS = 3;
/**
 * After this much silence, the call also goes to another member. The time is
 * long enough for an election.
 */
const SILENCE_TIMEOUT_MS = 3_000;
/**
 * How long a heartbeat shows that a member is working. It spans three
 * heartbeats.
 */
const HEARTBEAT_TIMEOUT_MS = 1_500;
/**
 * A second attempt waits for as long as the uploads need at this rate, so that
 * it does not compete with them for a slow link.
 */
const SLOW_BYTES_PER_MS = 25;
/** An upload that is slower than this counts as lost. */
const MIN_BYTES_PER_MS = 2;
/** Grace period for the response, which explains why a call timed out. */
const RESPONSE_MS = 500;
/**
 * Initial backoff after a failure. It doubles with each failure, because a
 * Worker may make only a limited number of requests.
 */
const FIRST_BACKOFF_MS = 100;
const REFUSAL_BACKOFF_MS = 1_000;
/** A member that delays a call is ranked low for this multiple of the delay. */
const PENALTY_FACTOR = 20;
/**
 * The longest time for which a `Retry-After` delays later calls, in case it is
 * wrong.
 */
const MAX_HOLD_MS = 60_000;
const MAX_HOLDS = 1_000;

/**
 * What a client has learned about the members. Calls share no promises or
 * timers, because Workers tie those to the request that created them.
 */
export class Failover {
  readonly clock: Clock;
  /** A single address is repeated, since it may be a load balancer. */
  readonly addresses: readonly string[];
  readonly trackConnection: FailoverContext["trackConnection"];
  /** The size of all unfinished calls, whose uploads share the link. */
  openBytes = 0;
  /**
   * The rank of each address, of which the lowest is tried first. The leader
   * has the lowest. The others are ranked by their last use plus any penalty.
   */
  readonly #ranks = new Map<string, number>();
  /** The end of each `retryAfterMs`, by address and scope. */
  readonly #holds = new Map<string, number>();

  constructor({ addresses, clock, trackConnection }: FailoverContext) {
    this.clock = clock;
    this.trackConnection = trackConnection;
    this.addresses = addresses.length === 1
      ? Array(BALANCED_MEMBERS).fill(addresses[0])
      : addresses;
  }

  /** Rejects with the most specific error, or with the reason of the signal. */
  run<T>(plan: CallPlan<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      plan.signal?.throwIfAborted();
      new CallRun(this, plan, resolve, reject).advance();
    });
  }

  rankOf(address: string): number {
    return this.#ranks.get(address) ?? -Number.MAX_VALUE;
  }

  /**
   * Records a success. Until the leader is found, successive calls go to the
   * members in turn.
   */
  served(address: string, leader: string | undefined): void {
    const now = this.clock.now();
    this.#ranks.set(address, now);
    // Do not prefer a penalized leader: this client may be unable to reach it,
    // although the other members can.
    if (leader === undefined || this.rankOf(leader) > now) return;
    this.#ranks.set(leader, -Infinity);
  }

  penalize(address: string, wastedMs: number): void {
    this.#ranks.set(address, this.clock.now() + PENALTY_FACTOR * wastedMs);
  }

  hold(address: string, scope: CallScope, ms: number): void {
    if (scope === undefined) return;
    if (this.#holds.size >= MAX_HOLDS) this.#holds.clear();
    const until = this.clock.now() + Math.min(ms, MAX_HOLD_MS);
    this.#holds.set(`${address} ${scope()}`, until);
  }

  heldUntil(address: string, scope: CallScope): number {
    if (this.#holds.size === 0 || scope === undefined) return -Infinity;
    return this.#holds.get(`${address} ${scope()}`) ?? -Infinity;
  }
}

/** One member, as one call sees it. */
interface CallTarget {
  readonly address: string;
  readyAt: number;
  /** No attempt starts at or after this time. */
  closesAt: number;
  failureCount: number;
  hasRefused: boolean;
}

interface OpenAttempt {
  readonly target: CallTarget;
  readonly controller: AbortController;
  readonly startedAt: number;
  /** Keeps later attempts off this one's connection. */
  readonly onSilence: (() => void) | undefined;
  heardAt: number;
  heartbeatAt: number;
  /** When the response will be complete, at its rate so far. */
  finishesAt: number;
}

/** The attempts of one call. */
class CallRun<T> {
  readonly #failover: Failover;
  readonly #clock: Clock;
  readonly #plan: CallPlan<T>;
  readonly #resolve: (value: T) => void;
  readonly #reject: (error: unknown) => void;
  readonly #targets: readonly CallTarget[];
  readonly #open = new Map<CallTarget, OpenAttempt>();
  #timer: number | undefined;
  #error: RaftError | undefined;
  #detail = 0;
  #mayHaveRun = false;

  constructor(
    failover: Failover,
    plan: CallPlan<T>,
    resolve: (value: T) => void,
    reject: (error: unknown) => void,
  ) {
    this.#failover = failover;
    this.#clock = failover.clock;
    this.#plan = plan;
    this.#resolve = resolve;
    this.#reject = reject;
    this.#targets = failover.addresses.map((address) => ({
      address,
      readyAt: failover.heldUntil(address, plan.scope),
      closesAt: plan.deadline,
      failureCount: 0,
      hasRefused: false,
    }));
    failover.openBytes += plan.bytes ?? 0;
    if (plan.signal !== undefined) addOnAbort(plan.signal, this.#abort);
  }

  /** Does what is due, and sets a timer for the next step. */
  readonly advance = (): void => {
    const now = this.#clock.now();
    const { deadline } = this.#plan;
    const open = [...this.#open.values()];
    const silent = open.find((attempt) => now >= this.#expiresAt(attempt));
    if (silent !== undefined) return this.#expire(silent, now);
    const free = this.#targets.filter((target) =>
      !this.#open.has(target) && Math.max(target.readyAt, now) < target.closesAt
    );
    if (open.length === 0 && free.every((target) => target.hasRefused)) {
      return this.#fail(this.#error ?? notSent(now >= deadline));
    }
    const startAt = Math.max(
      Math.min(...free.map((target) => target.readyAt)),
      ...open.map((attempt) => this.#overdueAt(attempt)),
    );
    if (now < startAt) {
      const wakeAt = Math.min(startAt, ...open.map(this.#expiresAt));
      this.#clearTimer();
      return this.#wait(Math.ceil(wakeAt - now));
    }
    for (const { onSilence, startedAt, target } of open) {
      onSilence?.();
      this.#failover.penalize(target.address, now - startedAt);
    }
    const rank = ({ address }: CallTarget) => this.#failover.rankOf(address);
    const best = free.filter((target) => target.readyAt <= now)
      .reduce((best, target) => rank(target) < rank(best) ? target : best);
    this.#start(best, now);
    this.advance();
  };

  #wait(ms: number): void {
    try {
      this.#timer = this.#clock.setTimer(this.advance, ms);
    } catch (cause) {
      // workerd limits the timers of a request or an object.
      const message = `Cannot wait for the call: ${messageOf(cause)}`;
      this.#fail(new RaftError("overloaded", message, { cause }));
    }
  }

  /** Returns when the call should also go to another member. */
  #overdueAt(
    { finishesAt, heardAt, heartbeatAt, startedAt }: OpenAttempt,
  ): number {
    const { deadline } = this.#plan;
    const uploadMs = this.#failover.openBytes / SLOW_BYTES_PER_MS;
    const silentAt = heardAt + SILENCE_TIMEOUT_MS + uploadMs;
    // A second download might only take bandwidth from this one.
    if (finishesAt < deadline) return silentAt;
    // While a member sends heartbeats, a second attempt would only lengthen the queue.
    const stalledAt = heartbeatAt + HEARTBEAT_TIMEOUT_MS;
    return Math.min(silentAt, Math.max((startedAt + deadline) / 2, stalledAt));
  }

  /**
   * Returns when an attempt counts as lost. By then, even the member's timeout
   * error would have arrived.
   */
  readonly #expiresAt = ({ heardAt }: OpenAttempt): number => {
    const uploadMs = this.#failover.openBytes / MIN_BYTES_PER_MS;
    const lostAt = heardAt + TIMEOUT_MS + uploadMs;
    return Math.min(lostAt, this.#plan.deadline) + RESPONSE_MS;
  };

  #start(target: CallTarget, now: number): void {
    const { address } = target;
    const controller = new AbortController();
    const attempt = {
      target,
      controller,
      startedAt: now,
      onSilence: this.#failover.trackConnection?.(address),
      heardAt: now,
      heartbeatAt: -Infinity,
      finishesAt: Infinity,
    };
    let respondedAt: number | undefined;
    this.#open.set(target, attempt);
    this.#plan.send({
      address,
      timeoutMs: Math.min(Math.ceil(this.#plan.deadline - now), TIMEOUT_MS),
      signal: controller.signal,
      onProgress: (fraction) => {
        const now = attempt.heardAt = this.#clock.now();
        respondedAt ??= now;
        if (fraction === 0) return;
        attempt.finishesAt = respondedAt + (now - respondedAt) / fraction;
      },
      onHeartbeat: () => {
        attempt.heardAt = attempt.heartbeatAt = this.#clock.now();
      },
    }).then(
      (answer) => this.#answered(attempt, answer),
      (cause) => this.#lost(attempt, cause),
    );
  }

  #expire(attempt: OpenAttempt, now: number): void {
    const seconds = Math.round(now - attempt.startedAt) / 1000;
    attempt.onSilence?.();
    this.#lost(attempt, new Error(`No complete response after ${seconds} s`));
  }

  #lost(attempt: OpenAttempt, cause: unknown): void {
    attempt.controller.abort();
    const outcome = this.#plan.kind === "write" ? "unknown" : undefined;
    const error = unreachable(attempt.target.address, cause, outcome);
    this.#answered(attempt, { error });
  }

  #answered(attempt: OpenAttempt, answer: Answer<T>): void {
    const { startedAt, target } = attempt;
    if (this.#open.get(target) !== attempt) return;
    this.#open.delete(target);
    if (!("error" in answer)) {
      this.#failover.served(target.address, answer.leader);
      this.#end();
      return this.#resolve(answer.value);
    }
    const { error } = answer;
    if (!isRaftError(error)) return this.#fail(error);
    this.#mayHaveRun ||= error.outcome !== "notAppended";
    const wastedMs = error.retryable ? this.#clock.now() - startedAt : 0;
    this.#failover.penalize(target.address, wastedMs);
    // A member gives up on a command that may be crashing the leaders. Another
    // member would take it to further ones.
    const isFinal = !error.retryable || error.code === "leadershipLost";
    if (isFinal) return this.#fail(error);
    if (this.#plan.kind === "write" && !this.#mayHaveRun) {
      // A retry without enough time would only make the outcome unknown.
      const neededMs = FIRST_BACKOFF_MS + Math.min(wastedMs, RESPONSE_MS);
      target.closesAt = this.#plan.deadline - neededMs;
    }
    const detail = rankDetail(error, answer);
    if (detail >= this.#detail) {
      this.#error = error;
      this.#detail = detail;
    }
    this.#backOff(target, error, answer);
    this.advance();
  }

  #backOff(target: CallTarget, { code }: RaftError, failure: Failure): void {
    const now = this.#clock.now();
    const { deadline, scope } = this.#plan;
    const { isRefusal, retryAfterMs } = failure;
    target.hasRefused = retryAfterMs === undefined &&
      (isRefusal || code === "overloaded" || needsOtherRelease(code));
    const pauseMs = target.hasRefused
      ? REFUSAL_BACKOFF_MS
      : backoffMs(target.failureCount++) * (1 + this.#clock.random()) / 2;
    // A long pause would miss a member that recovers just before the deadline.
    const maxMs = Math.max((deadline - now) / 2, FIRST_BACKOFF_MS);
    target.readyAt = Math.max(target.readyAt, now + Math.min(pauseMs, maxMs));
    if (retryAfterMs === undefined) return;
    this.#failover.hold(target.address, scope, retryAfterMs);
    for (const other of this.#targets) {
      if (other.address !== target.address) continue;
      other.readyAt = Math.max(other.readyAt, now + retryAfterMs);
      other.hasRefused = false;
    }
  }

  #fail(error: Error): void {
    const { kind } = this.#plan;
    const mayHaveRun = this.#mayHaveRun || this.#open.size > 0;
    const outcome = kind === "write" && mayHaveRun ? "unknown" : "notAppended";
    this.#end();
    const hasOutcome = kind !== "read" && isRaftError(error);
    this.#reject(hasOutcome ? withOutcome(error, outcome) : error);
  }

  readonly #abort = (): void => {
    this.#end();
    this.#reject(this.#plan.signal?.reason);
  };

  #end(): void {
    const { bytes = 0, signal } = this.#plan;
    this.#failover.openBytes -= bytes;
    if (signal !== undefined) removeOnAbort(signal, this.#abort);
    this.#clearTimer();
    for (const { controller } of this.#open.values()) controller.abort();
    this.#open.clear();
  }

  #clearTimer(): void {
    if (this.#timer !== undefined) this.#clock.clearTimer(this.#timer);
  }
}

/**
 * A call fails with its most informative error. A member's error is better than a
 * proxy's refusal, which is better than no response. The last attempt often times out
 * only because little time was left, so any other error of a member is better. That
 * also holds for a member of another release, which has not looked at the call.
 */
function rankDetail({ code }: RaftError, { isRefusal }: Failure): number {
  if (code === "unreachable") return isRefusal ? 1 : 0;
  return code === "timeout" || code === "unsupportedProtocol" ? 2 : 3;
}

function notSent(isLate: boolean): RaftError {
  return isLate
    ? new RaftError("timeout", "Cannot send the call: its deadline has passed")
    : new RaftError(
      "overloaded",
      "Cannot send the call: an earlier Retry-After lasts beyond its deadline",
    );
}

export function unreachable(
  address: string,
  cause: unknown,
  outcome?: ProposalOutcome,
): RaftError {
  const reason = messageOf(unwrapFetchError(cause)) + proxyHint(address);
  const message = `Cannot call the member at ${address}: ${reason}`;
  return new RaftError("unreachable", message, { cause, outcome });
}

/** Returns the longest pause after a number of earlier failures. */
export function backoffMs(failureCount: number): number {
  return FIRST_BACKOFF_MS * 2 ** Math.min(failureCount, 4);
}
