/**
 * Preferred leaders. A leader transfers leadership to a voter of higher
 * priority that has been able to lead for a while. Elections ignore priorities,
 * so priorities never delay an election.
 *
 * @module
 */
import type { HeartbeatResponse } from "./message.ts";
import type { Progress } from "./progress.ts";
import type { Raft } from "./raft.ts";
import { isTransferable, transfer } from "./transfer.ts";
import type { MemberId } from "./types.ts";

/** Failed transfers lengthen the wait by at most this factor (H120). */
const MAX_BACK_OFF = 64;

/**
 * Called when a member responds to a heartbeat. Records the member's priority.
 */
export function takePriority(
  raft: Raft,
  progress: Progress,
  message: HeartbeatResponse,
): void {
  progress.priority = message.priority;
  if (message.priority > raft.config.priority) raft.preference.isSought = true;
}

/** Called at every tick of a leader. Starts a transfer if it is due. */
export function tickPriority(raft: Raft): void {
  const { preference } = raft;
  if (!preference.isSought) return;
  const { lastTarget } = preference;
  if (lastTarget !== null && !raft.tracker.progress.has(lastTarget)) {
    preference.forgetFailures();
  }
  const target = raft.transferTarget === null ? findPreferred(raft) : null;
  preference.lastIndex = raft.log.lastIndex;
  if (target === null || target !== preference.target) preference.restart();
  preference.target = target;
  if (target === null) return;
  preference.fitTicks++;
  const { priorityTicks } = raft.config;
  if (preference.fitTicks < priorityTicks * preference.backOff) return;
  preference.backOff = Math.min(2 * preference.backOff, MAX_BACK_OFF);
  preference.lastTarget = target;
  preference.fitTicks = 0;
  transfer(raft, target);
}

/**
 * Called at every tick of a member that does not lead. Resets the back-off once
 * the target of the last transfer has led for `MAX_BACK_OFF * priorityTicks`. A
 * target whose disk hangs under load leads only for a short time. This must not
 * reset the back-off (H20, H120).
 */
export function tickPreferred(raft: Raft): void {
  const { config, leader, preference } = raft;
  if (leader === null || leader !== preference.lastTarget) return;
  preference.fitTicks++;
  if (preference.fitTicks < config.priorityTicks * MAX_BACK_OFF) return;
  preference.forgetFailures();
}

/**
 * Finds the live voter with the highest priority above this leader's. The voter
 * must have all entries that the log had at the last tick. The voter may lack
 * newer entries. During constant writes, every follower lacks some.
 */
function findPreferred(raft: Raft): MemberId | null {
  if (!raft.committedInTerm) return null;
  let best: MemberId | null = null;
  let highest = raft.config.priority;
  for (const id of raft.tracker.members) {
    const progress = raft.tracker.progress.get(id);
    if (progress === undefined || progress.priority <= highest) continue;
    if (!isTransferable(raft, id)) continue;
    if (progress.matchIndex < raft.preference.lastIndex) continue;
    if (progress.catchUp.silentTicks >= raft.config.electionTicks) continue;
    best = id;
    highest = progress.priority;
  }
  return best;
}
