/**
 * The rules by which a member trusts a sender at an address that it does not
 * expect. The sender may have moved, or be a second copy of the same member.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { Term } from "../../core/types.ts";
import type { Sender } from "../engine/peer_connections.ts";
import { isVoteRequest } from "./conflicts.ts";

/** The core of the member that has received the message. */
type Receiver = Pick<
  RawNode,
  "lastIndex" | "leader" | "term" | "termAt" | "vote"
>;

/** The term of an accepted vote request, and the address that it came from. */
export interface VoteRequest {
  readonly term: Term;
  readonly address: string;
}

/**
 * Returns true if this member must ignore a vote request, because it may
 * already have voted for another process in this term.
 *
 * A copy of the data directory may still run at another address of the
 * candidate. The two processes must not both get this member's vote in the
 * same term (H58). After a restart, this member does not know which process
 * got its vote.
 */
export function isSecondProcess(
  core: Receiver,
  voteRequest: VoteRequest | null,
  { address }: Sender,
  { from, term, type }: Message,
): boolean {
  const { term: ownTerm, vote } = core;
  if (type !== "requestVote" || term !== ownTerm || vote !== from) {
    return false;
  }
  return voteRequest?.term !== term || voteRequest.address !== address;
}

/**
 * Returns true if a leader sends from an address that this member's
 * configuration does not have yet. The entry with the new address may be
 * among those that the leader sends.
 */
export function isMovedLeader(
  core: Receiver,
  { term, type }: Message,
): boolean {
  return isLeaderMessage(type) && term >= core.term;
}

/**
 * Returns true if a candidate at an unknown address has a more up-to-date
 * log. This member may then be missing the entry with that address, and the
 * candidate may need its vote.
 */
export function isMovedCandidate(core: Receiver, message: Message): boolean {
  if (!isVoteRequest(message)) return false;
  const { lastIndex } = core;
  const lastTerm = core.termAt(lastIndex) ?? 0;
  const { lastLogIndex, lastLogTerm } = message;
  return lastLogTerm > lastTerm ||
    lastLogTerm === lastTerm && lastLogIndex > lastIndex;
}

/**
 * Returns true if a message from an unknown address comes from the leader of
 * an earlier term, and this member has no leader.
 *
 * This member must respond with its term (H04), or it would stay cut off: a
 * leader that ignores candidates has no other way to learn of the new term.
 */
export function isOutdatedLeader(
  core: Receiver,
  { term, type }: Message,
): boolean {
  const { leader, term: ownTerm } = core;
  return isLeaderMessage(type) && term < ownTerm && leader === null;
}

/**
 * Returns true if a sender at an unexpected address uses the data directory
 * that is registered for the member. If none is registered, any directory is
 * accepted.
 */
export function matchesStorage(
  registered: string | null,
  storageId: string | null,
): boolean {
  return storageId !== null &&
    (registered === null || registered === storageId);
}

/** Returns true if only leaders send messages of this type. */
export function isLeaderMessage(type: Message["type"]): boolean {
  return type === "appendEntries" || type === "heartbeat" ||
    type === "installSnapshot" || type === "quiesce";
}
