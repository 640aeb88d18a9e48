/**
 * Detects a leader whose log contradicts what this member has committed (H145).
 * Raft rules this out, unless voters have lost entries or votes, for example by
 * returning on an old copy of their disk.
 *
 * @module
 */
import type { Message, RequestPreVote } from "./message.ts";
import type { Raft } from "./raft.ts";
import type { RaftLog } from "./raft_log.ts";
import { decodeTermStarts } from "./term_starts.ts";
import type { EntryId, LogIndex } from "./types.ts";

/**
 * Returns true if this member must ignore a leader's message, because it
 * contradicts a committed entry. Sets `raft.conflict` once that is certain.
 *
 * An entry that the leader has not committed is no proof: the leader may have
 * been deposed in a term that this member has not stored.
 */
export function refuseConflict(raft: Raft, message: Message): boolean {
  const { log } = raft;
  const { from: leader, term } = message;
  let index = Infinity;
  let committed = Infinity;
  switch (message.type) {
    case "appendEntries": {
      const { entries, prevLogIndex, prevLogTerm } = message;
      committed = message.commitIndex;
      index = conflictAt(log, { index: prevLogIndex, term: prevLogTerm });
      for (const entry of entries) {
        index = Math.min(index, conflictAt(log, entry));
        if (entry.index >= log.commitIndex) break;
      }
      break;
    }
    case "heartbeat":
      committed = message.leaderCommit ?? 0;
      // Only a leader that has committed in its term echoes timestamps.
      if (message.echoedTimestamp && committed > 0) {
        index = conflictAt(log, { index: committed, term });
      }
      break;
    // These two name a committed entry of the sender's term.
    case "quiesce":
      index = conflictAt(log, { index: message.commitIndex, term });
      break;
    case "readIndexResponse":
      index = conflictAt(log, message);
      break;
    case "installSnapshot":
      index = conflictAt(log, message.snapshot);
      break;
    default:
      return false;
  }
  if ("termStarts" in message && message.termStarts !== undefined) {
    const { restoredThrough = 0 } = raft.tracker.conf;
    for (const start of decodeTermStarts(message.termStarts)) {
      // Entries of a term that was led twice match in index and term alone. The
      // entry of a restore has no leader: its term comes from the clock.
      const rival = log.termStarts.findRival(start) ?? 0;
      if (Math.min(rival, start.index) > restoredThrough) {
        raft.conflict = { leader, term, index: rival };
        return true;
      }
      const before = { index: start.index - 1, term: start.prevTerm };
      index = Math.min(index, conflictAt(log, before), conflictAt(log, start));
    }
  }
  if (index === Infinity) return refuseUnsent(raft, message);
  if (index <= committed) raft.conflict = { leader, term, index };
  return true;
}

/**
 * Returns true if this member has entries of the leader's term that the leader
 * had not sent. Either the message is late, or the term was led twice and this
 * member no longer has its first entry. In the second case, this member times
 * out, and the leader tells from its pre-vote request; see `noteUnsent`.
 */
function refuseUnsent(raft: Raft, message: Message): boolean {
  if (!("sentThrough" in message)) return false;
  const { from: leader, sentThrough = Infinity } = message;
  const { index, term } = raft.log.lastId;
  if (term !== message.term || index <= sentThrough) return false;
  if (sentThrough === 0) raft.conflict = { leader, term, index };
  return true;
}

/** Notes on a leader that a candidate has entries from a rival in its term. */
export function noteUnsent(
  { term, tracker }: Raft,
  { from, lastLogIndex, lastLogTerm }: RequestPreVote,
): void {
  const progress = tracker.progress.get(from);
  if (progress?.matchIndex !== 0 || lastLogTerm !== term) return;
  if (lastLogIndex > progress.sentThrough) progress.sentThrough = 0;
}

/**
 * Returns the index of a committed entry that a log with the given entry cannot
 * have, or `Infinity` if there is none. Terms never decrease along a log, so
 * this works for indexes that are compacted or not yet committed too.
 */
function conflictAt(
  { commitIndex, runs }: RaftLog,
  { index, term }: EntryId,
): LogIndex {
  if (index < runs.prev.index) {
    return term > runs.prev.term ? runs.prev.index : Infinity;
  }
  if (index <= commitIndex) {
    return runs.termAt(index) === term ? Infinity : index;
  }
  return term < (runs.termAt(commitIndex) ?? 0) ? commitIndex : Infinity;
}
