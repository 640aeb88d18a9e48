/**
 * Accepts the numbered calls of remote clients, and holds them until they have run.
 * Limits and metrics apply to each call, as to those of `member.commands`.
 *
 * @module
 */
import { isOmitted } from "../../codec/batch.ts";
import { digestValue } from "../../codec/value_hash.ts";
import { isRaftError, type RaftError } from "../../contracts/errors.ts";
import { noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";
import { PendingCalls } from "../calls/pending_call.ts";
import type { MemberContext } from "../context/context.ts";
import type { AppendListener, ProposalWait } from "../writes/proposal.ts";
import { expired, refusedByLeader } from "../writes/proposal_errors.ts";
import type { Proposals } from "../writes/proposals.ts";
import type { OwnSessionLimits } from "../writes/session_limits.ts";
import {
  HeldCall,
  type HeldOutcome,
  HeldRequest,
  type RequestPlace,
} from "./held_request.ts";
import { SessionPipeline } from "./session_pipeline.ts";

/** A call that is encoded only if it has yet to run. */
export interface NumberedCall {
  readonly caller: unknown;
  readonly encode: () => Uint8Array;
}

interface RemoteParts<R> {
  readonly proposals: Proposals<R>;
  readonly sessionLimits: OwnSessionLimits;
}

export class RemoteSessions<R> {
  readonly #context: MemberContext;
  readonly #parts: RemoteParts<R>;
  readonly #calls: PendingCalls<HeldCall>;
  /** A session is here only while this member holds one of its requests. */
  readonly #pipelines = new Map<string, SessionPipeline<R>>();

  constructor(context: MemberContext, parts: RemoteParts<R>) {
    const { room } = parts.proposals;
    this.#context = context;
    this.#parts = parts;
    this.#calls = new PendingCalls({
      shedder: room.shedder,
      onSettled: ({ data }) => room.unreserve(data?.length ?? 0),
      measured: { kind: "write", engine: context.engine },
    });
  }

  get pendingCount(): number {
    return this.#calls.count;
  }

  /**
   * Resolves with the outcome of each call. A call that this member refuses fails
   * alone, and uses up its number so that later ones can run.
   */
  async run(
    calls: readonly (NumberedCall | null)[],
    place: RequestPlace,
    wait: ProposalWait,
    listener?: AppendListener,
  ): Promise<HeldOutcome[]> {
    const held = calls.map((call) =>
      call &&
      Object.assign(new HeldCall(wait, noop, noop), {
        owner: digestValue(call.caller) >>> 0,
      })
    );
    const request = new HeldRequest(place, held, wait);
    request.listener = listener;
    request.readStored(this.#context.runner);
    const { client } = place;
    // Unless something here waits for its numbers, another member may yet accept it.
    let isQueued = this.#pipelines.has(client);
    for (const [at, call] of held.entries()) {
      if (!call || request.outcomes[at] || request.isFull) continue;
      const hasRoom = this.#accept(call, calls[at] as NumberedCall, wait);
      isQueued ||= call.data !== undefined;
      // The calls ahead will make room, so the client resends these after them.
      if (!hasRoom && isQueued) held.length = request.outcomes.length = at;
    }
    // The client may have given up on those, and would then resend at once.
    const ahead = this.#pipelines.get(client)?.requests[0];
    if (held.length === 0 && ahead) {
      const { clock } = this.#context;
      const ms = Math.max(0, Math.ceil(wait.deadline - clock.now()));
      await within(ahead.ended.promise, ms, { clock }).catch(noop);
    }
    if (!isQueued || held.length === 0) {
      return held.map((call, at) => request.outcomes[at] ?? call?.refusal);
    }
    const { proposals, sessionLimits } = this.#parts;
    const pipeline = this.#pipelines.getOrInsertComputed(
      client,
      () => new SessionPipeline(this.#context, proposals),
    );
    sessionLimits.announce(wait);
    pipeline.add(request);
    await request.ended.promise;
    if (this.#pipelines.get(client)?.requests.length === 0) {
      this.#pipelines.delete(client);
    }
    // A call that was left out for its size may have run.
    const error = request.isFull ? undefined : request.error as RaftError;
    return held.map((call, at) =>
      this.#settle(call, request.outcomes[at] ?? error)
    );
  }

  expire(now: number): void {
    const toError = () => expired({ isNotAppended: false }, this.#context);
    if (!this.#calls.expire(now, toError)) return;
    for (const pipeline of this.#pipelines.values()) pipeline.advance();
  }

  /** Its requests end when the member has rejected their batches. */
  stop(): void {
    this.#calls.stop(() => this.#context.stopError("unknown"));
  }

  /** Returns false if the call exceeds a limit on the pending ones. */
  #accept(
    call: HeldCall,
    { encode }: NumberedCall,
    wait: ProposalWait,
  ): boolean {
    const { room } = this.#parts.proposals;
    let hasRoom = true;
    try {
      const data = encode();
      hasRoom = room.checkLimits(data.length)?.code !== "overloaded";
      const refusal = room.reserveBatched(data.length, wait);
      if (refusal !== null) throw refusal;
      call.data = data;
      call.ticket = room.shedder.admitCall(wait);
      this.#calls.add(call);
    } catch (error) {
      call.refusal = error as RaftError;
      this.#calls.refuse(error).catch(noop);
    }
    return hasRoom;
  }

  #settle(call: HeldCall | null, outcome: HeldOutcome): HeldOutcome {
    if (!call?.data) return outcome;
    if (isRaftError(outcome)) this.#calls.reject(call, outcome);
    else if (!outcome || isOmitted(outcome)) this.#calls.withdraw(call);
    else if (!outcome.refused) this.#calls.resolve(call, undefined);
    else this.#calls.fail(call, refusedByLeader(outcome.refused, outcome));
    return outcome;
  }
}
