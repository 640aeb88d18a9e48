/**
 * Proposes the requests of one remote session until each has run, in batches that
 * do not wait for each other's commit.
 *
 * If the leader cuts a batch short, those behind it run nothing. So, as in TCP's
 * congestion control, a window limits the batches whose extent is still unknown.
 * A leader knows it as soon as it appends a batch, and a follower once that commits.
 *
 * @module
 */
import {
  BATCH_BYTES,
  type BatchReply,
  encodeNumbered,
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
import { type HeldCall, type HeldRequest, toSession } from "./held_request.ts";

export class SessionPipeline<R> {
  /** By the number of their first call. Copies of a request may overlap. */
  readonly requests: HeldRequest[] = [];
  readonly #context: MemberContext;
  readonly #proposals: Proposals<R>;
  /** The batches of which this member does not know how many calls have run. */
  readonly #unknown = new Set<Proposal<R>>();
  #window = Infinity;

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
    for (const request of this.requests) {
      while (request.unsentAt < request.calls.length) {
        if (request.error || request.isFull) return;
        if (this.#unknown.size >= this.#window) return;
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

  /** Proposes the next calls of a request that have one owner and fit in an entry. */
  #propose(request: HeldRequest): void {
    const context = this.#context;
    const { calls, place, unsentAt: at, wait } = request;
    const { owner = 0 } = calls.slice(at).find((call) => call) ?? {};
    const encoded: Uint8Array[] = [];
    const accepted: HeldCall[] = [];
    let bytesLeft = context.settings.core.maxEntryBytes - ENVELOPE_BYTES;
    for (const call of calls.slice(at)) {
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
    const { promise, reject, resolve } = Promise.withResolvers<Committed<R>>();
    const batch = new Proposal<R>(data, wait, resolve, reject);
    const learn = (ranCount: number) => {
      if (!this.#unknown.delete(batch)) return;
      if (ranCount < encoded.length) {
        this.#window = 1;
        if (ranCount > 0) request.unsentAt = at + ranCount;
      } else if (at === 0) this.#window++;
    };
    batch.listener = (progress) => {
      request.listener?.(progress);
      const newest = context.executor.sessions?.newest(toSession(place)) ?? 0;
      // Large results must count toward `isFull` before the request goes on.
      if (newest < place.first + at || batch.entryBytes >= BATCH_BYTES) return;
      learn(newest - place.first - at + 1);
      // Flushing the proposals is not reentrant.
      queueMicrotask(() => this.advance());
    };
    void promise.then(({ result }) => {
      const { value: outcomes = [] } = result as BatchReply;
      outcomes.forEach((outcome, n) => request.record(at + n, outcome));
      if (request.openAt >= 0) {
        request.resultBytes += checkSize(outcomes, Infinity);
      }
      request.mayBeEarly ||= outcomes.length === 0;
      learn(outcomes.length);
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
    request.unsentAt += encoded.length;
    request.batchCount++;
    this.#unknown.add(batch);
    this.#proposals.addBatch(batch, accepted);
    context.wake();
  }
}
