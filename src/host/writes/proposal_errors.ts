/**
 * The errors of proposals. Each one says whether the command was *not appended*
 * or its outcome is *unknown* (H104).
 *
 * @module
 */
import type { DropReason } from "../../core/message.ts";
import type { EntryId, MemberId } from "../../core/types.ts";
import {
  actionError,
  copyError,
  RaftError,
  type RaftErrorCode,
  type RaftErrorOptions,
} from "../../contracts/errors.ts";
import type { MemberContext } from "../context/context.ts";
import type { Proposal } from "./proposal.ts";

/** Returns true if a later attempt can succeed. */
export function isTransient(reason: DropReason): boolean {
  return reason === "noLeader" || reason === "notLeader" ||
    reason === "transferring" || reason === "changePending";
}

/**
 * Why a leader did not append a command. The other reasons are transient, or apply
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

/** Returns the same error with a different outcome for the proposal. */
export function withOutcome(
  error: RaftError,
  outcome: "notAppended" | "unknown",
): RaftError {
  if (error.outcome === outcome) return error;
  const message = outcome === "unknown"
    ? `Cannot determine the outcome of the proposal: an earlier attempt may have succeeded, and the last one failed: ${error.message}`
    : error.message;
  return copyError(error, { message, outcome, cause: error });
}

/** Returns the error for a command that will never be applied. */
export function notAppended(code: RaftErrorCode, why: string): RaftError {
  return actionError(code, "Cannot propose", why, {
    outcome: "notAppended",
  });
}

/** Returns the error for a request that the leader has refused. */
export function refusedByLeader(
  code: RaftErrorCode,
  { issues, message }: Pick<RaftErrorOptions, "issues"> & { message: string },
): RaftError {
  return new RaftError(code, message, { issues, outcome: "notAppended" });
}

/** Returns the error for a call that must not be forwarded. */
export function notLeader(leader: MemberId | null): RaftError {
  return actionError(
    "notLeader",
    "Cannot propose",
    `member ${leader} is the leader, and forward is false`,
    { outcome: "notAppended", leader },
  );
}

/** Returns the error for a forwarded proposal with an unknown outcome. */
export function noResponse(): RaftError {
  return new RaftError(
    "leadershipLost",
    "Cannot determine the outcome of the proposal: its leader did not respond before it stopped, lost the connection or sent a snapshot",
    { outcome: "unknown" },
  );
}

/** Returns the error for a command that too many leaders failed to finish. */
export function leadersLost(count: number): RaftError {
  return notAppended(
    "leadershipLost",
    `${count} leaders in a row were lost before they finished the command. Check whether a handler blocks or crashes the process`,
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

/** Returns the error for a proposal whose deadline has passed. */
export function expired(
  { isNotAppended }: Pick<Proposal<never>, "isNotAppended">,
  { core: { liveLeader: leader }, engine, group, machineWatch }: MemberContext,
): RaftError {
  const lostPeers = engine.connections.describeLost(group);
  const machineWait = machineWatch.describe();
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
