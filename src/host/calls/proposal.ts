/**
 * A proposal of a member with its stages, limits and errors, and batches of
 * proposals.
 *
 * @module
 */
import type { DropReason } from "../../core/message.ts";
import type { EntryId, LogIndex, MemberId, Term } from "../../core/types.ts";
import {
  isRaftError,
  RaftError,
  type RaftErrorCode,
} from "../../contracts/errors.ts";
import type { MeasuredWrite } from "../../contracts/host_metrics.ts";
import type { Committed, ProposeOptions } from "../options.ts";
import { type ForwardableWait, PendingCall } from "./pending_call.ts";

/** Largest number of commands passed to the core in one call. */
const MAX_CHUNK_COUNT = 1_024;
/**
 * Largest total size of the commands passed to the core in one call. A single
 * command always fits.
 */
const MAX_CHUNK_BYTES = 1 << 20;
/**
 * Bytes that each command needs in a message in addition to its size. The
 * limit `maxMessageBytes` already leaves room for one command's head.
 */
const COMMAND_HEAD_BYTES = 5;
/**
 * Largest number of bytes that a leader appends for one storage write. All
 * groups of a host share the write, so a large write of one group delays the
 * other groups. Commands that arrive during a write are added to the next one,
 * so the limit does not leave the disk idle.
 */
export const MAX_WRITE_BYTES: number = 2 << 20;
/**
 * Bytes that count toward the limit of a storage write for each command, in
 * addition to its size. This also limits the number of short commands in one
 * write.
 */
const COMMAND_COST_BYTES = 1_024;
/**
 * A large command delays the other groups for longer than a short one. The
 * limit of unapplied commands therefore counts this many bytes as one
 * additional command.
 */
export const BYTES_PER_COMMAND = 20_000;
/** Replaces the data of settled proposals. */
export const NO_BYTES: Uint8Array<ArrayBuffer> = new Uint8Array(0);

/** The deadline, the abort signal and the observers of a proposal. */
export interface ProposalWait extends ForwardableWait {
  /** See {@linkcode ProposeOptions.onAppended}. */
  readonly onAppended?: ProposeOptions["onAppended"];
  /** Receives the progress of the proposal. `null` if nobody measures it. */
  readonly measured?: MeasuredWrite | null;
  /**
   * True if the limits on waiting proposals do not apply. Default: false.
   */
  readonly isUnlimited?: boolean;
  /**
   * True if the group applies the command only once, even if its log contains
   * several copies. The command is then sent again if its result does not
   * arrive. Default: false.
   */
  readonly isRepeatable?: boolean;
}

/**
 * Milliseconds to wait for the leader's response before a repeatable command is
 * sent again. The wait doubles with each copy, which limits the number of
 * copies.
 */
export const RESEND_MS = 2_000;

/** One unsettled command. */
export class Proposal<R> extends PendingCall<Committed<R>> {
  /**
   * - `queued`: not sent yet. See `hasCopies`.
   * - `forwarded`: sent to the leader, which has not responded.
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
  sibling: Proposal<R> | null = null;
  /**
   * All proposals that must be passed to the core in the same call, oldest
   * first and including this one. `null` if this proposal is independent.
   */
  unit: readonly Proposal<R>[] | null = null;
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
    this.resendMs = wait.isRepeatable === true ? RESEND_MS : Infinity;
  }

  /** True if the command is certainly in no log. */
  get isNotAppended(): boolean {
    return this.stage === "queued" && !this.hasCopies;
  }
}

/**
 * Returns true if a chunk has no room for a proposal. If the proposal belongs
 * to a `unit`, the chunk needs room for the whole unit.
 */
export function isFull<R>(
  chunk: readonly Proposal<R>[],
  bytes: number,
  { bytes: own, unit }: Proposal<R>,
  { maxMessageBytes }: ProposalLimits,
): boolean {
  if (chunk.length === 0) return false;
  const count = chunk.length + (unit?.length ?? 1);
  let total = bytes;
  if (unit === null) total += own;
  else for (const proposal of unit) total += proposal.bytes;
  return count > MAX_CHUNK_COUNT || total > MAX_CHUNK_BYTES ||
    messageBytes({ bytes: total, count }) > maxMessageBytes;
}

/** Returns the size of commands in a message. */
function messageBytes({ bytes, count }: CommandCount): number {
  return bytes + COMMAND_HEAD_BYTES * (count - 1);
}

/**
 * Returns the number of bytes that a chunk uses of the limit of a storage
 * write.
 */
export function writeCost<R>(chunk: readonly Proposal<R>[]): number {
  let cost = chunk.length * COMMAND_COST_BYTES;
  for (const { bytes } of chunk) cost += bytes;
  return cost;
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

/**
 * Largest number of commands in one batch. It must not exceed
 * `MAX_MESSAGE_COMMANDS`, because a batch is sent in one message.
 */
export const MAX_BATCH_COUNT = 16_384;

/** The limits on the proposals of one member. */
export interface ProposalLimits {
  readonly maxPendingCount: number;
  readonly maxPendingBytes: number;
  readonly maxEntryBytes: number;
  /** Maximum size of all commands in one message. */
  readonly maxMessageBytes: number;
}

/** A number of commands and their total size. */
interface CommandCount {
  readonly count: number;
  readonly bytes: number;
}

/**
 * Returns the error if a member does not accept further commands, or `null`.
 *
 * @param pending The unsettled proposals of the member.
 */
export function limitError(
  { bytes, count }: CommandCount,
  pending: CommandCount,
  limits: ProposalLimits,
): RaftError | null {
  const { maxEntryBytes, maxMessageBytes, maxPendingBytes, maxPendingCount } =
    limits;
  const maxCount = Math.min(MAX_BATCH_COUNT, maxPendingCount);
  if (count > maxCount) {
    return notAppended(
      "tooLarge",
      `the batch has ${count} commands, expected at most ${maxCount}${
        maxCount < MAX_BATCH_COUNT ? " (maxPendingCount)" : ""
      }`,
    );
  }
  if (bytes > maxEntryBytes) {
    const what = count === 1 ? "the command has" : "the batch has";
    return notAppended(
      "tooLarge",
      `${what} ${bytes} bytes, expected at most ${maxEntryBytes} (maxEntryBytes)`,
    );
  }
  const needed = messageBytes({ bytes, count });
  if (needed > maxMessageBytes) {
    return notAppended(
      "tooLarge",
      `the batch needs ${needed} bytes in a message, expected at most ${maxMessageBytes} (maxFrameBytes of the transport)`,
    );
  }
  if (pending.count + count > maxPendingCount) {
    return notAppended(
      "overloaded",
      `${pending.count} proposals are waiting already, the limit is ${maxPendingCount} (maxPendingCount)`,
    );
  }
  if (pending.count > 0 && pending.bytes + bytes > maxPendingBytes) {
    return notAppended(
      "overloaded",
      `${pending.bytes} bytes of commands are waiting already, the limit is ${maxPendingBytes} (maxPendingBytes)`,
    );
  }
  return null;
}

/** Collects the results of commands that were appended together. */
export class ProposalBatch<R> {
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
   * Returns the first error with an unknown outcome. If there is none, returns
   * the first error.
   */
  get #worst(): unknown {
    return this.#errors.find((error) =>
      !isRaftError(error) || error.outcome === "unknown"
    ) ?? this.#errors[0];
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

/** Returns true if a later attempt can succeed. */
export function isPassing(reason: DropReason): boolean {
  return reason === "noLeader" || reason === "notLeader" ||
    reason === "transferring" || reason === "changePending";
}

/**
 * Why a leader did not append a command. The other reasons are temporary, or apply
 * only to membership changes.
 */
const DROPPED: Readonly<Partial<Record<DropReason, string>>> = {
  notMember: "this member was removed from the group",
  tooLarge: "the command is larger than the leader allows",
  uncommittedLimit: "the leader has too many uncommitted bytes",
};

/** Returns the error for a command that no leader has appended. */
export function dropError(
  reason: DropReason,
  leader: MemberId | null,
): RaftError {
  if (reason === "forwardingDisabled") return notLeader(leader);
  const code = reason === "uncommittedLimit" ? "overloaded" : reason;
  return notAppended(code, DROPPED[reason] ?? "the leader refuses the command");
}

/** Returns the same error with another outcome for the proposal. */
export function withOutcome(
  error: RaftError,
  outcome: "notAppended" | "unknown",
): RaftError {
  if (error.outcome === outcome) return error;
  const { code, leader, message } = error;
  return new RaftError(
    code,
    outcome === "unknown"
      ? `Cannot determine the outcome of the proposal: an earlier attempt may have succeeded, and the last one failed: ${message}`
      : message,
    { outcome, leader, cause: error },
  );
}

/** Returns the error for a command that will never be applied. */
export function notAppended(code: RaftErrorCode, why: string): RaftError {
  return new RaftError(code, `Cannot propose: ${why}`, {
    outcome: "notAppended",
  });
}

/** Returns the error for a call that must not be forwarded. */
export function notLeader(leader: MemberId | null): RaftError {
  return new RaftError(
    "notLeader",
    `Cannot propose: member ${leader} is the leader, and forward is false`,
    { outcome: "notAppended", leader },
  );
}

/**
 * Returns the error for a proposal whose log entry a later leader has replaced.
 */
export function overwritten(entry: EntryId): RaftError {
  return new RaftError(
    "leadershipLost",
    `Cannot commit the proposal: its log entry of term ${entry.term} was overwritten by a later leader`,
    { outcome: "notAppended" },
  );
}

/**
 * Returns the error for a forwarded proposal whose leader stopped, lost the
 * connection or was replaced before it responded.
 */
export function unanswered(): RaftError {
  return new RaftError(
    "leadershipLost",
    "Cannot determine the outcome of the proposal: its leader stopped, lost the connection or was replaced before it responded",
    { outcome: "unknown" },
  );
}

/** Returns the error for a committed proposal without a cached result. */
export function resultGone(entry: EntryId): RaftError {
  return new RaftError(
    "timeout",
    `Cannot return the result of the proposal: entry ${entry.index} is applied, but its result is no longer cached on this member`,
    { outcome: "unknown" },
  );
}

/**
 * Returns the error for a proposal whose deadline has passed.
 *
 * @param lostPeers Describes the connections that fail.
 * @param machineWait Describes a long call of the state machine, if any.
 */
export function expired(
  { isNotAppended }: Proposal<never>,
  leader: MemberId | null,
  lostPeers: string,
  machineWait: string | null,
): RaftError {
  const wait = machineWait === null ? "" : ` (${machineWait})`;
  if (!isNotAppended) {
    return new RaftError(
      "timeout",
      `Cannot determine the outcome of the proposal: its deadline passed before it was applied${wait}`,
      { outcome: "unknown", leader },
    );
  }
  return leader === null
    ? notAppended(
      "noLeader",
      `no leader was elected before the deadline${wait}${lostPeers}`,
    )
    : notAppended(
      "timeout",
      `the leader did not accept the command before the deadline${wait}`,
    );
}
