/**
 * The errors of Balsa. Each error tells the caller what happened and what to do
 * next.
 *
 * @module
 */
import type { LogIndex, MemberId } from "../core/types.ts";
import { brandClass } from "../util/brand.ts";
import { isInstance } from "../util/realm.ts";

/** All reasons why an operation of Balsa can fail. */
export type RaftErrorCode =
  // Errors of proposals, reads and membership changes.
  /**
   * Another member is the leader, and this member did not forward the call.
   * This happens if you set `forward` to `false`, or if the call cannot be
   * forwarded. Retry on the member named in `leader`.
   */
  | "notLeader"
  /** No leader was known before the deadline. Wait, then try again. */
  | "noLeader"
  /**
   * The group has removed this member, or the target of a transfer cannot
   * become leader. Ask another member, or choose another target.
   */
  | "notMember"
  /**
   * A leadership transfer is in progress. Retry after the transfer, which takes
   * at most one election timeout.
   */
  | "transferring"
  /**
   * The member was started with `recovery.recheck`, and its state has not yet
   * been verified against the other voters. Try again, or ask another member.
   */
  | "rechecking"
  /**
   * A command, a change or a write is too large, or a handler has done too much
   * work. Split the call, or raise the size limit on all members.
   */
  | "tooLarge"
  /**
   * A handler blocked its member for most of an election timeout or never
   * returned, and had no effect. Split the work into smaller calls.
   */
  | "tooSlow"
  /**
   * Too many calls or bytes are pending, or the queue is too long for the
   * timeout of the call. Back off and retry.
   */
  | "overloaded"
  /** The state machine rejected a command or query. Correct the input. */
  | "invalidCommand"
  /**
   * `authorize` of `rpcApp`, or a middleware in front of it, has denied a remote
   * call, or the renewal of a feed or live query. Send valid credentials.
   */
  | "forbidden"
  /**
   * The leader runs a release that does not know the command, so the call had
   * no effect. Try again when the rolling upgrade has reached the leader.
   * A remote call also fails with this code if `rpcApp` does not expose it
   * or lacks the client's protocol version, and
   * its `outcome` may then be `unknown`.
   */
  | "unknownCommand"
  /**
   * The state has a newer `version` than this member's release supports. The
   * member still votes and replicates. Send the call to another member, and
   * upgrade the outdated member.
   */
  | "outdated"
  /**
   * The leader changed during the call. If `outcome` is `unknown`, the command
   * may still commit. Retry it only with the `idempotencyKey`, or the session and
   * `sequence`, of the first attempt.
   */
  | "leadershipLost"
  /**
   * The deadline passed. If `outcome` is `unknown`, the command may still
   * commit. Retry it only with the `idempotencyKey`, or the session and
   * `sequence`, of the first attempt.
   */
  | "timeout"
  /**
   * Another membership change is in progress, or the leader has not committed
   * an entry of its term yet. Try again.
   */
  | "changePending"
  /**
   * The configuration differs from the one that a membership change expected.
   * Read the configuration again before you retry. If a member with an empty
   * log stops with this code, restart it. A SQLite transaction with `retry:
   * false` fails with this code if another write came first. The transaction
   * had no effect, so run it again.
   */
  | "conflict"
  /**
   * A membership change would produce an invalid configuration or have no
   * effect. Correct the change.
   */
  | "invalidChange"
  /**
   * A server asks to join at the address of another member. Correct the
   * address, or remove the other member first.
   */
  | "addressInUse"
  /**
   * The leader cannot reach a quorum of the new configuration. Bring the
   * unreachable members back first, or use `force`.
   */
  | "quorumAtRisk"
  /**
   * A membership change uses the ID of a removed member, or you tried to
   * restart a destroyed member on the same host. IDs cannot be reused, so
   * choose a new ID.
   */
  | "removedMember"
  /**
   * A membership change refers to an ID that is not in the group. Correct the
   * ID.
   */
  | "unknownMember"
  /**
   * The group no longer knows whether it has applied the command. Read the
   * state to see whether the command took effect, and open a new session.
   */
  | "sessionExpired"
  /**
   * The group has already applied a different command with this sequence
   * number, so your command was not applied. The applied command may be an
   * earlier attempt with slightly different values, so read the state first. If
   * your change is not there, propose the command with a new sequence number.
   */
  | "sequenceReused"
  /**
   * The idempotency key was already used with another command or input, so this
   * call had no effect. Retry with the original input, or use a new key.
   */
  | "keyReused"
  /**
   * The group has no room for another idempotency key of this caller, so the call
   * had no effect. Wait for older keys to expire, or raise
   * `idempotency.maxBytes`.
   */
  | "tooManyKeys"
  /**
   * The state has reached its quota, and the command would have grown it, so it
   * had no effect. Delete data, add memory or raise `limits.maxStateBytes`.
   */
  | "storeFull"
  // Lifecycle of members and hosts.
  /**
   * The application has stopped the member or its host. Restart the member, or
   * send the call to another member.
   */
  | "stopped"
  /**
   * The group has removed this member, and the member has stopped permanently.
   * Delete its data. To add the server again, use a new ID.
   */
  | "removed"
  /**
   * The group expects a different data directory for this member, so the member
   * has stopped. Restore the old directory, or remove the member and add a
   * member with a new ID.
   */
  | "replacedDisk"
  /**
   * The state machine threw an error. Fix the machine, and restart the member
   * if it has stopped.
   */
  | "machineFailed"
  /**
   * An internal invariant is violated. The member has stopped to protect the
   * data. Report the error with its message.
   */
  | "invariantBroken"
  // Storage.
  /**
   * A write to the storage failed, so the content of the disk is uncertain. All
   * members of the host have stopped. Repair the disk, call `stop()` or exit
   * the process, and restart the host.
   */
  | "storageFailed"
  /**
   * A snapshot could not be stored. The member keeps its log and tries
   * again later. Free some space, or repair the disk.
   */
  | "snapshotFailed"
  /**
   * The state of this member differs from the majority's state, or no majority
   * agrees on a state. The error persists across restarts. Check whether the
   * state machine is deterministic. Then start the member with
   * `recovery.recheck`, or replace it if a majority agrees on a different
   * state.
   */
  | "diverged"
  /**
   * Stored data is damaged. Replace the member with a new member that has an
   * empty disk. If the other members have no quorum, repair the data or restore
   * a backup.
   */
  | "corrupt"
  /**
   * Another process is using the data directory. Stop that process, or choose
   * another directory.
   */
  | "locked"
  /**
   * The data belongs to another deployment, member or address, or the storage of
   * a worker is missing. Correct the path or the options.
   */
  | "identityMismatch"
  /**
   * The data or command was written by an incompatible version. Use a version
   * that supports the format.
   */
  | "unsupportedFormat"
  /**
   * The member no longer has the events that `watch` needs next, or the cursor is
   * from another history, for example from before a restore. Read the
   * current state together with its cursor, and start a new watch after that
   * cursor. When thrown by a storage, this code means that a snapshot has
   * replaced the requested entries.
   */
  | "compacted"
  /**
   * This member or storage does not support the operation. For example, a
   * witness cannot answer reads, and a member whose release is refused cannot
   * answer remote ones. Ask another member, or use the same options on all
   * members.
   */
  | "unsupported"
  // Transport.
  /**
   * Data from the network is not a valid message. Check that both ends are
   * members with the same protocol version.
   */
  | "malformedFrame"
  /**
   * A message exceeds the maximum frame size. Raise the limit on both ends, or
   * send smaller messages.
   */
  | "frameTooLarge"
  /**
   * The other host refused the connection for the reason given in the message.
   * Correct the address, deployment, secret or version.
   */
  | "handshakeRefused"
  /**
   * No host responds at an address, or no voter took over the leadership. Wait,
   * or repair the connection, then try again.
   */
  | "unreachable";

/**
 * Whether a failed proposal can still take effect:
 *
 * - `notAppended`: this attempt will never be applied. You can safely propose the
 *   command again, unless an earlier attempt may have been applied.
 * - `unknown`: the command may still commit. Propose it again only if it is
 *   idempotent, or with the `idempotencyKey`, or the session and `sequence`, of
 *   the first attempt.
 */
export type ProposalOutcome = "notAppended" | "unknown";

/** One reason why a schema has refused an input. */
export interface InputIssue {
  /** The schema's message, shortened to 200 characters. */
  readonly message: string;
  /** The keys that lead to the invalid value, such as `["items", 0, "name"]`. */
  readonly path: readonly (string | number)[];
}

/** Additional data of an error. */
export interface RaftErrorOptions {
  /** Set if and only if the error concerns a proposal. */
  readonly outcome?: ProposalOutcome | undefined;
  /** The current leader, if known. */
  readonly leader?: MemberId | null | undefined;
  /** The file that the error is about. */
  readonly file?: string | undefined;
  /** Byte offset in `file`. */
  readonly offset?: number | undefined;
  /** Index of the command that failed, see `StopReason.index`. */
  readonly index?: LogIndex | undefined;
  /** What is wrong with the input, see {@linkcode RaftError.issues}. */
  readonly issues?: readonly InputIssue[] | undefined;
  /** The original error. */
  readonly cause?: unknown;
}

/** An error of Balsa itself. Use `code` to distinguish errors. */
export class RaftError extends Error {
  static {
    brandClass(this, "RaftError");
  }

  /** The reason for the error. */
  readonly code: RaftErrorCode;
  /** For a failed proposal, whether it can still take effect. */
  readonly outcome: ProposalOutcome | undefined;
  /** The current leader, if known and relevant. */
  readonly leader: MemberId | null | undefined;
  /** The damaged or locked file, for storage errors. */
  readonly file: string | undefined;
  /** Position in `file` in bytes. */
  readonly offset: number | undefined;
  /**
   * If `apply` threw, the index of the first command in that call, with the
   * thrown error in `cause`. If `watch` fails with `compacted`, the index of
   * the newest event that the member lacks.
   */
  readonly index: LogIndex | undefined;
  /**
   * Why the `input` schema of a named command or query has refused a call, for
   * example to mark the fields of a form. The code is then `invalidCommand`. The
   * list is cut at about 8 kB.
   */
  readonly issues: readonly InputIssue[] | undefined;

  /** Creates an error with a code and a message. */
  constructor(
    code: RaftErrorCode,
    message: string,
    options: RaftErrorOptions = {},
  ) {
    super(
      message,
      options.cause === undefined ? undefined : { cause: options.cause },
    );
    this.name = "RaftError";
    this.code = code;
    this.outcome = options.outcome;
    this.leader = options.leader;
    this.file = options.file;
    this.offset = options.offset;
    this.index = options.index;
    this.issues = options.issues;
  }

  /**
   * True if the same call can succeed later, or on another member. Before you
   * retry a proposal, check `outcome`. A member that has stopped refuses every
   * call, so a loop that retries on one member must end when `status().stopped`
   * is set.
   */
  get retryable(): boolean {
    return this.httpStatus === 503 || this.code === "changePending";
  }

  /**
   * The HTTP status to respond with: 503 if the client should retry, preferably
   * on another member, and 4xx if the request is invalid or conflicts with the
   * state.
   */
  get httpStatus(): 400 | 403 | 409 | 410 | 413 | 422 | 500 | 502 | 503 | 507 {
    return httpStatusOf(this.code);
  }
}

export function httpStatusOf(code: RaftErrorCode): RaftError["httpStatus"] {
  return HTTP_STATUS[code];
}

/**
 * A local failure, such as a broken disk, maps to 503 because other members can
 * serve the request. `machineFailed` does not, since it would recur on every
 * member.
 */
const HTTP_STATUS: Readonly<Record<RaftErrorCode, RaftError["httpStatus"]>> = {
  notLeader: 503,
  noLeader: 503,
  notMember: 503,
  transferring: 503,
  rechecking: 503,
  tooLarge: 413,
  tooSlow: 500,
  overloaded: 503,
  invalidCommand: 400,
  forbidden: 403,
  unknownCommand: 503,
  outdated: 503,
  leadershipLost: 503,
  timeout: 503,
  changePending: 409,
  conflict: 409,
  invalidChange: 409,
  addressInUse: 409,
  quorumAtRisk: 409,
  removedMember: 409,
  unknownMember: 409,
  sessionExpired: 409,
  sequenceReused: 422,
  keyReused: 422,
  tooManyKeys: 507,
  storeFull: 507,
  stopped: 503,
  removed: 503,
  replacedDisk: 503,
  machineFailed: 500,
  invariantBroken: 503,
  storageFailed: 503,
  snapshotFailed: 503,
  diverged: 503,
  corrupt: 503,
  locked: 500,
  identityMismatch: 500,
  unsupportedFormat: 503,
  compacted: 410,
  unsupported: 503,
  malformedFrame: 502,
  frameTooLarge: 502,
  handshakeRefused: 502,
  unreachable: 503,
};

/**
 * Checks whether a thrown value is a {@linkcode RaftError}, and narrows its
 * type. Errors from your handlers are not `RaftError`s.
 *
 * After a failed write, check the error's `outcome`. `notAppended` means that
 * the write did not happen. `unknown` means that it may have happened or still
 * may, so a retry is safe only with the same idempotency key or session.
 *
 * See `docs/guides/writes.md` and `docs/reference/errors.md`.
 *
 * @typeParam Code The type to which `error.code` is narrowed.
 * @param error Any value.
 * @param code The code to match, such as `"timeout"`. By default, all match.
 *
 * @example Tell whether a write certainly failed
 * ```ts
 * import { isRaftError, RaftError } from "@balsa/raft";
 *
 * const isSafeToRetry = (error: unknown) =>
 *   isRaftError(error) && error.outcome === "notAppended";
 *
 * const error = new RaftError("timeout", "No quorum", { outcome: "unknown" });
 * console.log(isRaftError(error, "timeout")); // true
 * console.log(isSafeToRetry(error)); // false
 * ```
 */
export function isRaftError<Code extends RaftErrorCode = RaftErrorCode>(
  error: unknown,
  code?: Code,
): error is RaftError & { readonly code: Code } {
  return error instanceof RaftError &&
    (code === undefined || error.code === code);
}

/** Returns the message of any thrown value. */
export function messageOf(thrown: unknown): string {
  try {
    const message = isInstance(thrown, Error) ? thrown.message : thrown;
    if (!Array.isArray(message)) return String(message);
    // Nested arrays with shared references could take forever to print.
    return message.map((part) => Array.isArray(part) ? "…" : part).join();
  } catch {
    // `String` throws for some values, for example an object without a
    // prototype.
    return `a thrown ${typeof thrown}`;
  }
}
