/**
 * Proposes the requests of one remote session until each has run, in batches that
 * do not wait for each other's commit.
 *
 * If the leader cuts a batch short, those behind it run nothing. A leader learns of
 * a cut as it appends the batch, and continues at once. A follower learns of it only
 * when the batch commits. So it keeps later batches to the size that has fit, and, as
 * in TCP's congestion control, halves its window of batches in flight.
 *
 * @module
 */
import {
  type BatchReply,
  encodeNumbered,
  FULL_LOAD,
  MAX_BATCH_CALLS,
  NO_CALL,
} from "../../codec/batch.ts";
import { checkSize } from "../../codec/value_size.ts";
import { copyError, isRaftError } from "../../contracts/errors.ts";
import type { MemberContext } from "../context/context.ts";
import type { Committed } from "../options.ts";
import { Proposal } from "../writes/proposal.ts";
import { expired } from "../writes/proposal_errors.ts";
import { ENVELOPE_BYTES } from "../writes/proposal_room.ts";
import type { Proposals } from "../writes/proposals.ts";
import {
  type HeldCall,
  type HeldRequest,
  MAX_RESPONSE_BYTES,
  toSession,
} from "./held_request.ts";

/** A request's response must take the results of all its batches in flight. */
const MAX_REQUEST_BATCHES = 16;

interface NextBatch {
  readonly data: Uint8Array;
  /** Includes the calls that only use up their numbers. */
  readonly callCount: number;
  readonly accepted: readonly HeldCall[];
}

export class SessionPipeline<R> {
  /** By the number of their first call. Copies of a request may overlap. */
  readonly requests: HeldRequest[] = [];
  readonly #context: MemberContext;
  readonly #proposals: Proposals<R>;
  /** The batches of which this member does not know how many calls have run. */
  readonly #unknown = new Set<Proposal<R>>();
  #window = MAX_BATCH_CALLS;
  #maxCalls = MAX_BATCH_CALLS;
  /** True if the batches in `#unknown` follow one that has not run in full. */
  #isBroken = false;

  constructor(context: MemberContext, proposals: Proposals<R>) {
    this.#context = context;
    this.#proposals = proposals;
  }

  add(request: HeldRequest): void {
    const { first } = request.place;
    const at = this.requests.findLastIndex(({ place }) => place.first <= first);
    this.requests.splice(at + 1, 0, request);
    this.advance();
  }

  /** Ends the requests that can get no further, and proposes what is due. */
  advance(): void {
    for (const request of [...this.requests]) {
      if (request.batchCount === 0 && this.#isOver(request)) this.#end(request);
    }
    this.#isBroken &&= this.#unknown.size > 0;
    if (this.#isBroken) return;
    for (const request of this.requests) {
      while (request.unsentAt < request.calls.length) {
        if (request.error || request.isFull) return;
        if (this.#unknown.size >= this.#window) return;
        if (request.batchCount >= MAX_REQUEST_BATCHES) return;
        this.#propose(request);
      }
    }
  }

  /** Reviews a request that has no batch in flight. */
  #isOver(request: HeldRequest): boolean {
    const context = this.#context;
    request.readStored(context.runner);
    const at = request.unsentAt = request.openAt;
    if (context.isStopped) request.error ??= context.stopError("unknown");
    else if (context.clock.now() >= request.wait.deadline) {
      request.error ??= expired({ isNotAppended: false }, context);
    }
    if (at < 0 || request.error || request.isFull) return true;
    if (!request.mayBeEarly) return false;
    // Only the client can supply a predecessor that is neither applied nor here.
    const number = request.predecessorOf(at, context.clock.now());
    return number > context.runner.sessions.newest(toSession(request.place)) &&
      !this.requests.some((other) =>
        other !== request && other.place.first <= number && number <= other.last
      );
  }

  #end(request: HeldRequest): void {
    this.requests.splice(this.requests.indexOf(request), 1);
    request.ended.resolve();
    if (request.openAt < 0) return;
    for (const other of this.requests) {
      other.mayBeEarly ||= other.place.after >= request.last;
    }
  }

  /** Encodes the next calls of a request that have one owner and fit in an entry. */
  #encodeNext(request: HeldRequest): NextBatch {
    const context = this.#context;
    const { calls, place, unsentAt: at } = request;
    const { owner = 0 } = calls.slice(at).find((call) => call) ?? {};
    const encoded: Uint8Array[] = [];
    const accepted: HeldCall[] = [];
    let bytesLeft = context.settings.core.maxEntryBytes - ENVELOPE_BYTES;
    for (const call of calls.slice(at, at + this.#maxCalls)) {
      bytesLeft -= (call?.data ?? NO_CALL).length;
      if (bytesLeft < 0 || call && call.owner !== owner) break;
      encoded.push(call?.data ?? NO_CALL);
      if (call?.data) accepted.push(call);
    }
    const after = request.predecessorOf(at, context.clock.now());
    const data = context.runner.codec
      .encodeBatch(
        encodeNumbered({ after, owner }, encoded),
        toSession(place, at),
      );
    return { accepted, callCount: encoded.length, data };
  }

  #propose(request: HeldRequest): void {
    const context = this.#context;
    const { place, unsentAt: at, wait } = request;
    const { accepted, callCount, data } = this.#encodeNext(request);
    const { promise, reject, resolve } = Promise.withResolvers<Committed<R>>();
    const batch = new Proposal<R>(data, wait, resolve, reject);
    /** Returns true if this is news, and the batch was cut. */
    const learn = (ranCount: number) => {
      const isShort = this.#unknown.delete(batch) && ranCount < callCount;
      this.#isBroken ||= isShort;
      if (isShort && ranCount > 0) request.unsentAt = at + ranCount;
      return isShort && ranCount > 0;
    };
    let countedBytes = 0;
    const count = (bytes: number) => {
      request.resultBytes += bytes - countedBytes;
      countedBytes = bytes;
    };
    batch.listener = (progress) => {
      request.listener?.(progress);
      const newest = context.executor.sessions?.newest(toSession(place)) ?? 0;
      if (newest < place.first + at) return;
      count(batch.entryBytes);
      if (learn(newest - place.first - at + 1)) this.#window = 1;
      else if (at === 0) this.#window++;
      // Flushing the proposals is not reentrant.
      queueMicrotask(() => this.advance());
    };
    void promise.then(({ result }) => {
      const { load = 0, value: outcomes = [] } = result as BatchReply;
      const { length } = outcomes;
      outcomes.forEach((outcome, n) => request.record(at + n, outcome));
      count(request.openAt < 0 ? 0 : checkSize(outcomes, Infinity));
      request.mayBeEarly ||= length === 0;
      if (!this.#unknown.has(batch)) return;
      if (learn(length)) {
        this.#maxCalls = length;
        this.#window = Math.ceil(this.#window / 2);
      } else if (length > 0) {
        if (load < FULL_LOAD / 2) {
          this.#maxCalls = Math.max(this.#maxCalls, 2 * length);
        }
        this.#window++;
      }
      // The results that are under way must fit in a response, too.
      this.#window = Math.min(
        this.#window,
        Math.ceil(MAX_RESPONSE_BYTES / countedBytes),
        MAX_BATCH_CALLS,
      );
    }, (error) => {
      // Only a leader that knows no numbered batches refuses one with this code.
      request.error ??= isRaftError(error, "unknownCommand")
        ? copyError(error, { code: "unsupportedProtocol" })
        : error;
      learn(0);
    }).then(() => {
      request.batchCount--;
      this.advance();
    });
    request.unsentAt += callCount;
    request.batchCount++;
    this.#unknown.add(batch);
    this.#proposals.addBatch(batch, accepted);
    context.wake();
  }
}
