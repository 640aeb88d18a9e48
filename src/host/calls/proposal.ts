/**
 * One proposal of a member with its stages, and how it reports its progress and
 * its result to the caller.
 *
 * @module
 */
import type { EntryId, LogIndex, Term } from "../../core/types.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { MeasuredWrite } from "../../contracts/host_metrics.ts";
import type { Committed, ProposeOptions } from "../options.ts";
import { type ForwardableWait, PendingCall } from "./pending_call.ts";

/** Replaces the data of settled proposals. */
export const NO_BYTES: Uint8Array<ArrayBuffer> = new Uint8Array(0);

/** The deadline, the abort signal and the observers of a proposal. */
export interface ProposalWait extends ForwardableWait {
  /** See {@linkcode ProposeOptions.onAppended}. */
  readonly onAppended?: ProposeOptions["onAppended"];
  /**
   * True if the limits on waiting proposals do not apply. Default: false.
   */
  readonly isUnlimited?: boolean;
  /**
   * True if the group applies the command only once, even if its log contains
   * several copies. The command is then sent again if its result does not
   * arrive. Default: false.
   */
  readonly isRetryable?: boolean;
}

/**
 * Milliseconds to wait for the leader's response before a retryable command is
 * sent again. The wait doubles with each copy, which limits the number of
 * copies.
 */
export const RESEND_MS = 2_000;

/** One unsettled command. */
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
  /**
   * If the leader does not respond for this many milliseconds, the command is
   * sent again. `Infinity` if the command must not be sent twice.
   */
  resendMs: number;
  /** Proposals with lower numbers were added earlier. */
  number = 0;
  /** True if the command was sent before and may be in a log. */
  hasCopies = false;
  /** `index` and `term` are valid only after the command was appended. */
  index: LogIndex = 0;
  term: Term = 0;
  /**
   * Another proposal that was appended at the same index in another term
   * (H105).
   */
  nextWaiter: Proposal<R> | null = null;
  /**
   * All proposals that must be passed to the core in the same call, oldest
   * first and including this one. `null` if this proposal is independent.
   */
  atomicBatch: readonly Proposal<R>[] | null = null;
  /**
   * Tells the caller where the leader has appended the command. `null` if the
   * caller did not ask for this.
   */
  notices: AppendNotices | null = null;
  /** `null` if the progress of the proposal is not measured. */
  measured: MeasuredWrite | null = null;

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

  /** False if the proposal must stay with the previous one of its batch. */
  get beginsCall(): boolean {
    return this.atomicBatch === null || this.atomicBatch[0] === this;
  }

  /** True if the command is certainly in no log. */
  get isNotAppended(): boolean {
    return this.stage === "queued" && !this.hasCopies;
  }
}

/**
 * Reports that the measured proposals up to the index `through` have reached a
 * stage.
 *
 * @returns The proposals that have not reached it yet.
 */
export function reportStage<R>(
  stage: "stored" | "committed",
  proposals: Proposal<R>[],
  through: LogIndex,
): Proposal<R>[] {
  if (proposals.length === 0) return proposals;
  return proposals.filter((proposal) => {
    // The entry was replaced. The proposal will get a new index.
    if (proposal.stage === "queued") return false;
    if (proposal.index > through) return true;
    proposal.measured?.reached(stage);
    return false;
  });
}

/** Calls the option `onAppended` of one call. */
export class AppendNotices {
  readonly #onAppended: (entry: EntryId) => void;
  /** The first error of `onAppended`. */
  #failure: { readonly error: unknown } | undefined;

  constructor(onAppended: (entry: EntryId) => void) {
    this.#onAppended = onAppended;
  }

  /**
   * Calls `onAppended` in a microtask, because the function may propose more
   * commands. That is not possible while the member passes its queue to the
   * core. If the proposal is settled after this call, `onAppended` still runs
   * before the caller gets the result.
   */
  send({ index, term }: EntryId): void {
    queueMicrotask(() => {
      const failed = (error: unknown) => {
        this.#failure ??= { error };
      };
      try {
        const result: unknown = this.#onAppended({ index, term });
        // Do not wait for the promise: the function may wait for the proposal.
        if (result instanceof Promise) result.catch(failed);
      } catch (error) {
        failed(error);
      }
    });
  }

  /**
   * Settles like `call`. But if `onAppended` has failed by then, rejects with
   * its error.
   */
  async settle<T>(call: Promise<T>): Promise<T> {
    await Promise.allSettled([call]);
    if (this.#failure !== undefined) throw this.#failure.error;
    return await call;
  }
}

/** Returns the notices for the options of a call, or `null`. */
export function noticesOf({ onAppended }: ProposalWait): AppendNotices | null {
  return onAppended === undefined ? null : new AppendNotices(onAppended);
}

/** Collects the results of the commands of an atomic batch. */
export class BatchResults<R> {
  readonly #resolve: (committed: Committed<R>[]) => void;
  readonly #reject: (error: unknown) => void;
  readonly #committed: Committed<R>[] = [];
  readonly #errors: unknown[] = [];
  readonly #size: number;

  constructor(
    size: number,
    resolve: (committed: Committed<R>[]) => void,
    reject: (error: unknown) => void,
  ) {
    this.#size = size;
    this.#resolve = resolve;
    this.#reject = reject;
  }

  /** Adds the result of the next command. The results must arrive in order. */
  applied(committed: Committed<R>): void {
    this.#committed.push(committed);
    this.#check();
  }

  /** Adds an error. The command failed or its outcome is unknown. */
  failed(error: unknown): void {
    this.#errors.push(error);
    this.#check();
  }

  #check(): void {
    const { length } = this.#committed;
    if (length + this.#errors.length < this.#size) return;
    if (length === this.#size) this.#resolve(this.#committed);
    else this.#reject(length === 0 ? this.#worst : this.#partial());
  }

  /**
   * Returns the first error with an unknown outcome. Otherwise prefers the error
   * of a declined command to those of the commands that were deferred with it.
   */
  get #worst(): unknown {
    return this.#errors.find((error) =>
      !isRaftError(error) || error.outcome === "unknown"
    ) ?? this.#errors.find((error) => !isRaftError(error, "overloaded")) ??
      this.#errors[0];
  }

  /**
   * Returns the error for a partly applied batch. This happens if a new leader
   * has received only the first commands.
   */
  #partial(): unknown {
    const cause = this.#worst;
    if (!isRaftError(cause)) return cause;
    return new RaftError(
      cause.code,
      `Cannot commit all ${this.#size} proposals: only ${this.#committed.length} were applied: ${cause.message}`,
      { outcome: "unknown", leader: cause.leader, cause },
    );
  }
}
