/**
 * Rejects the messages that no correct member sends, before they change any
 * state. The assertions of the core rely on this, so that a faulty or hostile
 * member cannot stop a healthy one.
 *
 * @module
 */
import { isValidConf } from "./check_conf.ts";
import type { AppendEntries, InstallSnapshot, Message } from "./message.ts";
import type { Raft } from "./raft.ts";

/**
 * How far a message's term may be ahead of this member's. Healthy members
 * differ by only a few elections, whereas a corrupt or forged term could
 * exhaust the range and prevent all future campaigns.
 */
const MAX_TERM_LEAD = 2 ** 32;

/** After a snapshot with a higher index, a log could run out of safe integers. */
const MAX_SNAPSHOT_INDEX = 2 ** 52;

/** Returns true if a correct member could have sent this message. */
export function isValidMessage(raft: Raft, message: Message): boolean {
  if (message.term - raft.term > MAX_TERM_LEAD) return false;
  const isOwn = message.from === raft.id;
  switch (message.type) {
    case "appendEntries":
      return !isOwn && hasOrderedTerms(message);
    case "installSnapshot":
      return !isOwn && isValidSnapshot(message);
    case "propose":
    case "proposeResponse":
    case "readIndex":
    case "readIndexResponse":
    case "transferLeadership":
      // This member's own request may be forwarded back to it.
      return true;
    default:
      return !isOwn;
  }
}

/**
 * Terms never decrease within a log, and no entry of a leader has a higher term
 * than the leader (thesis §3.5).
 */
function hasOrderedTerms(message: AppendEntries): boolean {
  let last = message.prevLogTerm;
  for (const { term } of message.entries) {
    if (term < last || term > message.term) return false;
    last = term;
  }
  return true;
}

/** Returns true if a correct leader can send this snapshot to some member. */
export function isValidSnapshot({ snapshot, term }: InstallSnapshot): boolean {
  return snapshot.term <= term && snapshot.index <= MAX_SNAPSHOT_INDEX &&
    isValidConf(snapshot.conf);
}
