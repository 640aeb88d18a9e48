/**
 * A proposal, its stages, and the callbacks that report its progress.
 *
 * @module
 */
import type { EntryId, LogIndex, Term } from "../../core/types.ts";
import type { Committed, ProposeOptions } from "../options.ts";
import { type ForwardableWait, PendingCall } from "../calls/pending_call.ts";
import { isInstance } from "../../util/realm.ts";
import { captureContext } from "../../util/async_context.ts";

/** Shared empty buffer, so that settled proposals release their data. */
export const NO_BYTES: Uint8Array<ArrayBuffer> = new Uint8Array(0);

/** The deadline, the abort signal and the observers of a proposal. */
export interface ProposalWait extends ForwardableWait {
  /** See {@linkcode ProposeOptions.onAppended}. */
  readonly onAppended?: ProposeOptions["onAppended"];
  /** Exempts the proposal from the limits on pending proposals. */
  readonly isUnlimited?: boolean;
  /** Set if the load shedder has already admitted the command. */
  readonly ticket?: number | undefined;
  /**
   * True if the group deduplicates the command, which makes it safe to resend
   * when no result arrives.
   */
  readonly isRetryable?: boolean;
}

/**
 * How long a retryable command waits for the leader's response before it is
 * resent. Doubles with each attempt, to limit the duplicates in the log.
 */
export const RESEND_MS = 2_000;

/**
 * A named call fails after this many leaders were lost while it was pending,
 * because its handler may be what blocks or crashes them. Two is the least that
 * survives a failover.
 */
export const MAX_LEADERS = 2;

export class Proposal<R> extends PendingCall<Committed<R>> {
  /**
   * - `queued`: not sent yet. See `hasCopies`.
   * - `forwarded`: sent to the leader. Its index is not known yet.
   * - `appended`: in the log of the leader of `term`, at `index`.
   * - `applied`: the entry at `index` was applied. It may contain another
   *   command.
   */
  stage: "queued" | "forwarded" | "appended" | "applied" = "queued";
  /** The encoded command. Empty after the proposal is settled. */
  data: Uint8Array;
  /** Size of the encoded command. Does not change when `data` is emptied. */
  readonly bytes: number;
  readonly forward: boolean;
  /** The current resend delay; `Infinity` if resending is unsafe. */
  resendMs: number;
  /** Sequence number that preserves call order. */
  number = 0;
  /** More than 1 only for a batch. */
  callCount = 1;
  /** True if the command was sent before and may be in a log. */
  hasCopies = false;
  /** Number of terms whose leaders may have run the command, without a result. */
  lostCount = 0;
  /** The last of these terms. */
  lostIn: Term = 0;
  /** The term in which the command was last submitted. */
  sentIn: Term = 0;
  /** `index` and `term` are valid only after the command was appended. */
  index: LogIndex = 0;
  term: Term = 0;
  /** The size of its entry, if this member has appended it. */
  entryBytes = 0;
  /**
   * Another proposal that was appended at the same index in another term
   * (H105).
   */
  nextWaiter: Proposal<R> | null = null;
  /** Set if the caller has passed `onAppended`. */
  notices: AppendNotices | undefined;
  listener: AppendListener | undefined;

  constructor(
    data: Uint8Array,
    wait: ProposalWait,
    resolve: (committed: Committed<R>) => void,
    reject: (error: unknown) => void,
  ) {
    super(wait, resolve, reject);
    this.data = data;
    this.bytes = data.length;
    this.forward = wait.forward;
    this.resendMs = wait.isRetryable === true ? RESEND_MS : Infinity;
  }

  countLoss(): void {
    if (this.sentIn > this.lostIn) this.lostCount++;
    this.lostIn = this.sentIn;
  }

  /** True if the command is definitely not in any log. */
  get isNotAppended(): boolean {
    return this.stage === "queued" && !this.hasCopies;
  }
}

/** A live view of a proposal's progress. */
export type ProposalProgress = Readonly<
  Pick<Proposal<never>, "index" | "stage">
>;

/** Called within the turn, each time a leader appends a proposal. */
export type AppendListener = (progress: ProposalProgress) => void;

/** Invokes the `onAppended` callback of one call. */
export class AppendNotices {
  readonly #onAppended: (entry: EntryId) => void;
  /** The first error of `onAppended`. */
  #failure: { readonly error: unknown } | undefined;

  constructor(onAppended: (entry: EntryId) => void) {
    const runAsCaller = captureContext();
    this.#onAppended = (entry) => runAsCaller(() => onAppended(entry));
  }

  /**
   * Defers `onAppended` to a microtask, because it may propose, and flushing
   * the queue is not reentrant. It still runs before the caller sees the
   * result.
   */
  send({ index, term }: EntryId): void {
    queueMicrotask(() => {
      const failed = (error: unknown) => {
        this.#failure ??= { error };
      };
      try {
        const result: unknown = this.#onAppended({ index, term });
        // Do not wait for the promise: the function may wait for the proposal.
        if (isInstance(result, Promise)) result.catch(failed);
      } catch (error) {
        failed(error);
      }
    });
  }

  /** Settles like `call`, unless `onAppended` has failed by then. */
  async settle<T>(call: Promise<T>): Promise<T> {
    await Promise.allSettled([call]);
    if (this.#failure !== undefined) throw this.#failure.error;
    return await call;
  }
}
