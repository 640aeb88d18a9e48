/**
 * Balsa's errors. Each error tells the caller what happened and what to do
 * next.
 *
 * @module
 */
import type { LogIndex, MemberId } from "../core/types.ts";
import { brandClass } from "../util/brand.ts";
import {
  Phrase,
  phrase,
  type PhrasePart,
  withPhrase,
  type Words,
} from "../util/phrase.ts";
import { isInstance } from "../util/realm.ts";

/**
 * All reasons why a Balsa operation can fail. Failures that need different
 * remedies have different codes. A later release may add codes.
 */
export type RaftErrorCode =
  // Errors of proposals, reads and membership changes.
  /**
   * Another member leads, and `forward` is `false` or the call cannot be
   * forwarded. Retry on the member named in `leader`.
   */
  | "notLeader"
  /**
   * No leader was known before the deadline, or the member behind `rpcApp` is
   * still starting. Wait, then try again.
   */
  | "noLeader"
  /** This member was removed, or has not joined yet. Ask another member. */
  | "notMember"
  /**
   * This member is a witness. Remote callers also get this code for
   * `releaseRefused`, with a message that says so. Ask another member.
   */
  | "noState"
  /**
   * The release of this member or its leader was refused, because it cannot use the
   * stored data. Ask another member, and roll the release back or correct it.
   */
  | "releaseRefused"
  /** A leadership transfer is in progress. Retry after an election timeout. */
  | "transferring"
  /**
   * After `recovery.recheck`, this member's state is not verified yet. Ask
   * another member.
   */
  | "rechecking"
  /** A call exceeds a limit on its size or work. Split it. */
  | "tooLarge"
  /**
   * A handler blocked its member for too long, and had no effect. Split the
   * work, or reduce the server's load.
   */
  | "tooSlow"
  /** Too much work is pending, or a client has too many streams. Back off and retry. */
  | "overloaded"
  /** The state machine rejected a command or query. Correct the input. */
  | "invalidCommand"
  /**
   * `authorize` or a middleware has denied a remote call. Send valid
   * credentials.
   */
  | "forbidden"
  /**
   * The leader's release does not define the command, or `rpcApp` does not
   * expose it. Retry once a release that has it is deployed.
   */
  | "unknownCommand"
  /**
   * The client and the member use different versions of the remote protocol.
   * Update the older one.
   */
  | "unsupportedProtocol"
  /**
   * The state has a newer `version` than this member's release. Ask another
   * member until this one is upgraded.
   */
  | "outdated"
  /** The leader changed during the call. Retry as `outcome` allows. */
  | "leadershipLost"
  /** The deadline passed. Retry as `outcome` allows. */
  | "timeout"
  /**
   * Another membership change is in progress, or the leader has not committed
   * an entry of its term yet. Try again.
   */
  | "changePending"
  /**
   * Another membership change took effect first. Read the configuration again
   * before you retry.
   */
  | "conflict"
  /**
   * A membership change would produce an invalid configuration or have no
   * effect. Correct the change.
   */
  | "invalidChange"
  /**
   * A server tried to join with another member's address. Correct the address,
   * or remove the other member first.
   */
  | "addressInUse"
  /**
   * The leader cannot reach a quorum of the new configuration. Bring the
   * unreachable members back first, or use `force`.
   */
  | "quorumAtRisk"
  /** The ID belongs to a removed or destroyed member. Choose a new ID. */
  | "removedMember"
  /** The group has no member with this ID. Correct the ID. */
  | "unknownMember"
  /** The target of a transfer cannot lead. Choose another voter. */
  | "notVoter"
  /**
   * The group no longer knows whether it has applied the command. Read the
   * state to see whether the command took effect, and open a new session.
   */
  | "sessionExpired"
  /**
   * Another command, perhaps an earlier attempt with different values, has used
   * this sequence number. Read the state, and if your change is missing,
   * propose it with a new number.
   */
  | "sequenceReused"
  /**
   * The idempotency key was already used with another command or input. Use one
   * key per operation.
   */
  | "keyReused"
  /**
   * There is no room for this caller's idempotency key. Wait for older keys to
   * expire, or raise `idempotency.maxBytes`.
   */
  | "tooManyKeys"
  /**
   * The state has reached its quota, and the command would grow it. Delete
   * data, add memory or raise `limits.maxStateBytes`.
   */
  | "storeFull"
  /**
   * A SQLite transaction with `retry: false` conflicted with another write and
   * had no effect. Run it again.
   */
  | "writeConflict"
  /** The catalog has no group with this name. Correct the name. */
  | "unknownGroup"
  /** The name is taken. Open that group, or restore it if it is unclaimed. */
  | "groupExists"
  /**
   * The group was deleted or replaced, or its restore was canceled. Reopen it, or
   * create it with a new idempotency key.
   */
  | "groupDeleted"
  /**
   * The group is moving to another cluster, and refuses all calls. Retry until the
   * move is finished or canceled.
   */
  | "groupMoving"
  /** The group has moved. Call the cluster named in `movedTo`. */
  | "groupMoved"
  // Lifecycle of members and hosts.
  /** The application has stopped the member or its host. Ask another member. */
  | "stopped"
  /**
   * A new member has stopped, because its group formed without it. Restart it.
   */
  | "stranded"
  /** The group or its machine is still running on this host. Stop it first. */
  | "groupRunning"
  /**
   * The group has removed this member, which has stopped permanently. Delete
   * its data if the group is healthy.
   */
  | "removed"
  /**
   * The member has stopped, because the group expects a different data
   * directory. Restore that directory, or replace the member.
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
   * The storage failed, and the host's members have stopped. Repair the disk,
   * then stop and restart the host. If only a cache file or a thread of replicated
   * SQLite has failed, the member replaces it and continues.
   */
  | "storageFailed"
  /**
   * A snapshot could not be stored. The member keeps its log and tries
   * again later. Free some space, or repair the disk.
   */
  | "snapshotFailed"
  /**
   * This member's state differs from the majority's, or no majority agrees.
   * Make the machine deterministic. Then start the member with
   * `recovery.recheck`, or replace it if the majority still disagrees.
   */
  | "diverged"
  /**
   * The leader lacks entries that this member has committed, because other
   * members have lost data. The member has stopped, and does not start again.
   * Keep its data, which may be the only copy of acknowledged writes.
   */
  | "logConflict"
  /**
   * Stored data is damaged. Replace the member. If the others have no quorum,
   * repair the data or restore a backup.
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
   * The requested events or entries are gone, or the cursor predates a restore.
   * Read the current state with its cursor, and watch from there.
   */
  | "compacted"
  /**
   * The runtime, storage or host cannot perform the operation. Change the setup
   * that the message names.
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
   * The other host refused the connection. Correct the address, deployment,
   * secret or version, as the message says.
   */
  | "handshakeRefused"
  /** This host cannot listen on its address. Choose a free, local address. */
  | "listenFailed"
  /**
   * The responder of a `host.request` threw, or is not registered yet. Retry once
   * the other host is ready.
   */
  | "responderFailed"
  /**
   * A host did not respond, or no voter took over as leader. Try again.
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

/** Limits the message of a refused call, which may quote its input. */
export const MAX_REFUSAL_LENGTH = 1_000;

/** One reason why a schema has refused an input. */
export interface InputIssue {
  /** The schema's message, shortened to 200 characters. */
  readonly message: string;
  /** The keys that lead to the invalid value, such as `["items", 0, "name"]`. */
  readonly path: readonly (string | number)[];
}

/** Additional details of an error. */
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
  /** The deployment to which a group has moved. */
  readonly movedTo?: string | undefined;
  /** The original error. */
  readonly cause?: unknown;
}

/** An error raised by Balsa itself. Use `code` to distinguish errors. */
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
   * the newest event that the member no longer has.
   */
  readonly index: LogIndex | undefined;
  /**
   * Why the `input` schema of a named command or query has refused a call, for
   * example to mark the fields of a form. The code is then `invalidCommand`.
   * The list is truncated at about 8 kB.
   */
  readonly issues: readonly InputIssue[] | undefined;
  /** For `groupMoved`, the deployment name of the group's new cluster. */
  readonly movedTo: string | undefined;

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
    this.movedTo = options.movedTo;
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
  get httpStatus():
    | 400
    | 403
    | 404
    | 409
    | 410
    | 413
    | 422
    | 500
    | 501
    | 502
    | 503
    | 507 {
    return httpStatusOf(this.code);
  }
}

/**
 * A group reports `groupMoved` only after it has been fenced for this long. So if
 * that error arrives within this time of sending, no duplicate of the request can
 * have run before the fence.
 */
export const MIN_FENCE_MS = 1_000;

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
  noState: 503,
  releaseRefused: 503,
  transferring: 503,
  rechecking: 503,
  tooLarge: 413,
  tooSlow: 500,
  overloaded: 503,
  invalidCommand: 400,
  forbidden: 403,
  unknownCommand: 503,
  unsupportedProtocol: 503,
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
  notVoter: 409,
  sessionExpired: 409,
  sequenceReused: 422,
  keyReused: 422,
  tooManyKeys: 507,
  storeFull: 507,
  writeConflict: 409,
  unknownGroup: 404,
  groupExists: 409,
  groupDeleted: 409,
  groupMoving: 503,
  groupMoved: 410,
  stopped: 503,
  stranded: 503,
  groupRunning: 409,
  removed: 503,
  replacedDisk: 503,
  machineFailed: 500,
  invariantBroken: 503,
  storageFailed: 503,
  snapshotFailed: 503,
  diverged: 503,
  logConflict: 503,
  corrupt: 503,
  locked: 500,
  identityMismatch: 500,
  unsupportedFormat: 503,
  compacted: 410,
  unsupported: 501,
  malformedFrame: 502,
  frameTooLarge: 502,
  handshakeRefused: 502,
  listenFailed: 500,
  responderFailed: 503,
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
 * See `docs/guides/reads-and-writes.md` and `docs/reference/errors.md`.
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

/**
 * The two parts of a message such as "Cannot read: there is no leader". An error
 * keeps them apart, so that no code has to take its message to pieces.
 */
export interface Wording {
  /** What has failed, such as `Cannot read`. */
  readonly action: string;
  readonly reason: string;
  /** The reason with its fields, if it has any. */
  readonly parts?: readonly PhrasePart[] | undefined;
}

/** The key of an error's wording, which is hidden from applications. */
const WORDING = Symbol.for("@balsa/raft/wording");

/** The public fields that `RaftError` adds to `Error`, apart from its code. */
type Detail = Exclude<
  keyof RaftError,
  keyof Error | "code" | "httpStatus" | "retryable"
>;

/** A `RaftError` without its cause, as plain data. A wire may omit details. */
export interface ErrorData extends Pick<RaftErrorOptions, Detail> {
  readonly code: RaftErrorCode;
  readonly message: string;
  readonly wording?: Wording | undefined;
}

/** Does not compile until it copies every field of `RaftError`. */
export function toErrorData(error: RaftError): ErrorData {
  return {
    code: error.code,
    message: error.message,
    outcome: error.outcome,
    leader: error.leader,
    file: error.file,
    offset: error.offset,
    index: error.index,
    issues: error.issues,
    movedTo: error.movedTo,
    wording: Reflect.get(error, WORDING),
  } satisfies Record<keyof ErrorData, unknown>;
}

export function fromErrorData(data: ErrorData, cause?: unknown): RaftError {
  const error = new RaftError(data.code, data.message, { ...data, cause });
  const { action = "", parts } = data.wording ?? {};
  if (parts) withPhrase(error, phrase`${action}: ${new Phrase(...parts)}`);
  return Object.defineProperty(error, WORDING, { value: data.wording });
}

/**
 * Copies an error with its cause. A change to `undefined` clears a field, and a
 * new message discards the wording.
 */
export function copyError(
  error: RaftError,
  changes: Partial<ErrorData> & Pick<RaftErrorOptions, "cause">,
): RaftError {
  const data = { ...toErrorData(error), cause: error.cause, ...changes };
  if (data.message !== error.message) data.wording = undefined;
  return fromErrorData(data, data.cause);
}

/**
 * Gives a `RaftError` the current stack. After an `await`, that stack lists the
 * functions that wait for the call. The result is a copy, because one error can
 * fail many calls. The reason of the caller's signal keeps its identity.
 */
export function withCallerStack(error: unknown, signal?: AbortSignal): unknown {
  if (!isRaftError(error) || error === signal?.reason) return error;
  const { stack: _, ...fields } = Object.getOwnPropertyDescriptors(error);
  const copy = new RaftError(error.code, error.message);
  return Object.defineProperties(copy, fields);
}

/** Awaits a call, and applies {@linkcode withCallerStack} to its error. */
export async function traceCall<T>(
  call: Promise<T>,
  options: { readonly signal?: AbortSignal | undefined } | undefined,
): Promise<T> {
  try {
    return await call;
  } catch (error) {
    throw withCallerStack(error, options?.signal);
  }
}

/** Creates an error whose message is `${action}: ${reason}`. */
export function actionError(
  code: RaftErrorCode,
  action: string,
  reason: Words,
  options: RaftErrorOptions = {},
): RaftError {
  const message = `${action}: ${reason}`;
  const parts = typeof reason === "string" ? undefined : reason.parts;
  const wording = { action, reason: `${reason}`, parts };
  return fromErrorData({ ...options, code, message, wording }, options.cause);
}

/**
 * Restates an error as the failure of another action, and makes it the cause.
 * The code, the details and the reason stay, unless `changes` replaces them.
 */
export function withAction(
  cause: RaftError,
  action: string,
  changes: RaftErrorOptions & { readonly reason?: Words } = {},
): RaftError {
  const { reason = phraseReason(cause) } = changes;
  const options = { ...toErrorData(cause), cause, ...changes };
  return actionError(cause.code, action, reason, options);
}

/** Returns what has failed, if the error comes from {@linkcode actionError}. */
export function actionOf(error: RaftError): string | undefined {
  return toErrorData(error).wording?.action;
}

/** Returns the message without its action, or all of it if that is unknown. */
export function reasonOf(error: RaftError): string {
  return toErrorData(error).wording?.reason ?? error.message;
}

function phraseReason(error: RaftError): Words {
  const parts = toErrorData(error).wording?.parts;
  return parts ? new Phrase(...parts) : reasonOf(error);
}

/** Returns the whole message, for use in the middle of another one. */
export function toClause(error: RaftError): Words {
  const action = actionOf(error)?.replace(/^./, (first) => first.toLowerCase());
  return action === undefined
    ? error.message
    : phrase`${action}: ${phraseReason(error)}`;
}
