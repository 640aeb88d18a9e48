/**
 * The durable record that a member has diverged. Without it, a member restarted
 * by its supervisor would serve a wrong state until the next comparison.
 *
 * @module
 */
import type { Divergence } from "../../codec/host_records.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { LogConflict, LogIndex, MemberId } from "../../core/types.ts";
import { nameMembers } from "../../util/wording.ts";
import type { MemberContext } from "../context/context.ts";
import type { GroupSettings } from "../options.ts";
import { describeSplit, type Tally, type VoterReport } from "./tally.ts";

export interface DivergenceRecord {
  /** The record at startup. */
  readonly stored: Divergence;
  /** Resolves once the new record is durable. */
  readonly save: (divergence: Divergence) => Promise<void>;
}

/**
 * @throws {RaftError} `diverged` if the member has diverged, unless
 * `recovery.recheck` names the index of that check. `logConflict` if its log
 * has conflicted with a leader's.
 */
export function refuseDiverged(
  { group, recheck }: Pick<GroupSettings, "group" | "recheck">,
  { index, isLogConflict, message }: Divergence,
): void {
  if (isLogConflict) {
    const text = `Cannot start group ${group}: ${message}`;
    throw new RaftError("logConflict", text, { index });
  }
  if (message === null || recheck === index) return;
  throw new RaftError(
    "diverged",
    `Cannot start group ${group}: this member has stopped because of its state. ${message}`,
    { index },
  );
}

/**
 * Records a conflict with the leader's log, and returns the error that stops the
 * member. After a restart, the member might not notice the conflict again, and
 * a snapshot would replace its data.
 */
export function recordConflict(
  { id, tasks }: Pick<MemberContext, "id" | "tasks">,
  { save }: DivergenceRecord,
  { index, leader, term }: LogConflict,
): RaftError {
  const message =
    `The log of member ${id} differs from that of member ${leader}, the leader of term ${term}, at or before entry ${index}. Some member has lost data, for example by starting on an old copy of its directory. Keep the data of member ${id}, which may be the only copy of acknowledged writes. See docs/runbooks/replace-member.md#logs-that-conflict`;
  tasks.start(save({ index, message, isLogConflict: true }));
  return new RaftError("logConflict", message, { index });
}

/** A comparison after which a member must not serve. */
export interface FailedCheck {
  readonly id: MemberId;
  /** First entry that may have caused the difference. */
  readonly from: LogIndex;
  /** Index of the `check` entry. */
  readonly index: LogIndex;
  /** The checksum of the member `id`. */
  readonly own: number;
  readonly reports: readonly VoterReport[];
  readonly result: Tally;
}

/**
 * Returns true if the member's state is certainly wrong. With only one
 * independent vote against it, the member may be the correct one.
 */
export function isOutvoted({ id, own, reports, result }: FailedCheck): boolean {
  return result.type === "decided" && result.votes > 1 &&
    reports.every(({ checksum, member }) => member !== id || checksum === own);
}

/** Explains a divergence, and what the operator can do about it. */
export function describeDivergence(
  check: FailedCheck,
): string {
  const { from, id, index, own, reports } = check;
  const others = reports.filter(({ checksum }) => checksum !== own)
    .map(({ member }) => member).sort((a, b) => a - b);
  const cause = `because of an entry from ${from} to ${index}.`;
  const recheck =
    `Once you have fixed the cause, start the member with \`recovery.recheck\` set to ${index}`;
  // After a restart, a member applies old entries again.
  if (others.includes(id)) {
    return `The state of member ${id} differs from its state before a restart, ${cause} Check whether the new release changes the initial state or the effect of a command. ${recheck}`;
  }
  const advice = isOutvoted(check)
    ? "To repair a member, move its data aside and replace it"
    : `No majority has decided which state is right (${
      describeSplit(reports)
    }), so keep the data of all members`;
  return `The state of member ${id} differs from the state of ${
    nameMembers(others)
  }, ${cause} Check whether the state machine is deterministic. ${advice}. ${recheck}`;
}
