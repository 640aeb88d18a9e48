/**
 * The numbered calls of a remote client's request, and what a member knows about
 * their outcomes.
 *
 * @module
 */
import {
  type BatchReply,
  type CallOutcome,
  isOmitted,
  NUMBERED_NONCE,
  OMITTED,
} from "../../codec/batch.ts";
import { decodeOwnCbor } from "../../codec/cbor.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { LogIndex } from "../../core/types.ts";
import type { SessionRef } from "../../rsm/session_ref.ts";
import { PendingCall } from "../calls/pending_call.ts";
import type { MemberContext } from "../context/context.ts";
import type { AppendListener, ProposalWait } from "../writes/proposal.ts";

/** The place of a request in its session. */
export interface RequestPlace {
  readonly client: string;
  readonly afterIndex: LogIndex;
  /** The number of its first call, at least 1. */
  readonly first: number;
  /** The number of the call that must run before it, or 0. */
  readonly after: number;
  /** When the client gives up on all earlier calls. `after` counts as 0 then. */
  readonly abandonedAt: number;
}

/** `undefined` means that a call has not run yet, and may be sent again. */
export type HeldOutcome = CallOutcome | RaftError | undefined;

/** A call counts toward the member's limits only once it has `data`. */
export class HeldCall extends PendingCall<void> {
  /** See `NumberedBatch`. */
  owner = 0;
  data: Uint8Array | undefined;
  /** Why this member has not accepted the call. */
  refusal: RaftError | undefined;
}

/** A request ends early once its results have this size, which bounds a response. */
export const MAX_RESPONSE_BYTES = 8 << 20;

export class HeldRequest {
  readonly place: RequestPlace;
  /** A `null` only uses up its number. */
  readonly calls: (HeldCall | null)[];
  readonly wait: ProposalWait;
  readonly outcomes: HeldOutcome[];
  readonly ended: PromiseWithResolvers<void> = Promise.withResolvers();
  listener: AppendListener | undefined;
  /** The position of the first call that is in no batch. */
  unsentAt = 0;
  /** The number of its batches that have no result yet. */
  batchCount = 0;
  /** True if the leader has not run one of its batches, or an earlier request. */
  mayBeEarly = false;
  /** The error of a batch, which ends the request. */
  error: unknown;
  /** Until a batch has its result, this counts the size of its entry. */
  resultBytes = 0;

  constructor(
    place: RequestPlace,
    calls: (HeldCall | null)[],
    wait: ProposalWait,
  ) {
    this.place = place;
    this.calls = calls;
    this.wait = { ...wait, isRetryable: true };
    this.outcomes = calls.map(() => undefined);
  }

  get last(): number {
    return this.place.first + this.calls.length - 1;
  }

  /** The position of the first call without an outcome, or -1. */
  get openAt(): number {
    return this.outcomes.indexOf(undefined);
  }

  get isFull(): boolean {
    return this.resultBytes >= MAX_RESPONSE_BYTES;
  }

  /** Returns the number that must have run before the call at a position. */
  predecessorOf(at: number, now: number): number {
    const { abandonedAt, after, first } = this.place;
    if (at > 0) return first + at - 1;
    return now < abandonedAt ? after : 0;
  }

  record(at: number, outcome: CallOutcome): void {
    const { refusal } = this.calls[at] ?? {};
    this.outcomes[at] = isOmitted(outcome) && refusal || outcome;
  }

  /** Takes the outcomes of the calls that any copy of the request has run. */
  readStored(
    { appliedIndex, results, sessions }: MemberContext["runner"],
  ): void {
    for (let at = this.openAt; at >= 0 && !this.isFull; at = this.openAt) {
      const batch = sessions.findFrom(toSession(this.place, at));
      if (batch === undefined || batch.index > appliedIndex) return;
      const bytes = results.get(batch.index);
      const stored = bytes && (decodeOwnCbor(bytes) as BatchReply).value;
      const end = batch.sequence - this.place.first + 1;
      this.resultBytes += bytes?.length ?? 0;
      for (; at < Math.min(end, this.calls.length); at++) {
        // A call before the batch's first one has been overtaken.
        const outcome = stored && (stored.at(at - end) ?? OMITTED);
        const isOwn = batch.digest === this.calls[at]?.owner;
        if (outcome && (isOwn || isOmitted(outcome))) this.record(at, outcome);
        else this.outcomes[at] ??= resultGone();
      }
    }
  }
}

/** Returns the session of a batch that begins at a position of a request. */
export function toSession(
  { afterIndex, client, first }: RequestPlace,
  at = 0,
): SessionRef {
  return { afterIndex, client, nonce: NUMBERED_NONCE, sequence: first + at };
}

function resultGone(): RaftError {
  return new RaftError(
    "sessionExpired",
    "Cannot repeat a command's result: it is no longer stored, or belongs to another caller",
    { outcome: "unknown" },
  );
}
