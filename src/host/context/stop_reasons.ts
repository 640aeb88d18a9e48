/**
 * Why a member has stopped, and the errors that later calls get.
 *
 * @module
 */
import {
  actionError,
  isRaftError,
  messageOf,
  type ProposalOutcome,
  type RaftError,
} from "../../contracts/errors.ts";
import type { StopReason } from "../../contracts/status.ts";
import type { Removal } from "../../core/state/removal.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import { nameGroup } from "../../util/group_selector.ts";
import { isWorkerd } from "../../util/runtime.ts";
import { formatCommand } from "../../util/quote_words.ts";

/** Returns the stop reason for an error that the member cannot recover from. */
export function toStopReason(error: unknown): StopReason {
  const message = messageOf(error);
  return isRaftError(error)
    ? { code: error.code, message, cause: error.cause, index: error.index }
    : { code: "invariantBroken", message, cause: error };
}

/** Returns the error for calls to a member that is stopping or has stopped. */
export function stopError(
  { group, id }: { readonly group: string | GroupId; readonly id: MemberId },
  reason: StopReason | null,
  outcome: ProposalOutcome | undefined,
): RaftError {
  const who = `member ${id} of group ${group}`;
  if (reason === null) {
    return actionError(
      "stopped",
      "Cannot serve the call",
      `${who} is stopping`,
      { outcome },
    );
  }
  const { cause, code, index, message } = reason;
  return actionError(
    code,
    "Cannot serve the call",
    `${who} has stopped: ${message}`,
    { outcome, cause, index },
  );
}

/** Returns the stop reason for a member that the group no longer accepts. */
export function removalReason(
  group: string | GroupId,
  { reason, version }: Removal,
  readmit?: { readonly address: string; readonly selector: string },
): StopReason {
  // This advice does not apply to Durable Objects, which have no data directory.
  const advice = isWorkerd() || readmit === undefined
    ? ""
    : `. To use this server again, move its data aside, start a new member with an empty directory and run ${
      formatCommand("add", [readmit.address], { group: readmit.selector })
    }`;
  return {
    code: reason,
    message: reason === "removed"
      ? `It was removed from ${
        nameGroup(group)
      } by version ${version} of the configuration${advice}`
      : `${
        nameGroup(group).replace(/^./, (first) => first.toUpperCase())
      } knows this member by another data directory: this one is missing votes or entries that the member has acknowledged. Remove the member and add it under a new id, or bring the old directory back. If no quorum is left, create a new cluster from the directory with the newest data`,
  };
}
