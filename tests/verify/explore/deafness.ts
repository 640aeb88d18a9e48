/**
 * Finds messages that have no effect any more: their delivery never changes the
 * receiver and never causes a message. States that differ only in such messages
 * count as one state. `explore_test.ts` verifies the rules with the core.
 * @module
 */
import type { AppendEntries } from "../../../src/core/message.ts";
import type {
  LogIndex,
  MemberId,
  Message,
  Role,
  Term,
} from "../../../src/core/mod.ts";
import type { Member } from "./member.ts";

/**
 * The part of a member's state that determines which messages have no effect.
 */
export interface Hearing {
  /** Two `Hearing` objects with the same content have the same id. */
  readonly id: number;
  /** The term on disk. */
  readonly durableTerm: Term;
  /** The commit index on disk. */
  readonly durableCommit: LogIndex;
  /** Terms of the entries on disk, from index 1 on. */
  readonly durableTerms: readonly Term[];
  readonly role: Role;
  readonly term: Term;
  /** Voters whose answers are already counted. */
  readonly counted: readonly MemberId[];
  /** On a leader, the `matchIndex` of each member. */
  readonly match: readonly (readonly [MemberId, LogIndex])[];
}

function matchOf({ match }: Hearing, id: MemberId): LogIndex {
  return match.find(([member]) => member === id)?.[1] ?? 0;
}

/**
 * Returns the part of a member's state that determines which messages have no
 * effect.
 */
export function toHearing(
  { raft, hardState, entries }: Member,
): Omit<Hearing, "id"> {
  const { tracker, role, term } = raft;
  const isLeader = role === "leader";
  return {
    durableTerm: hardState.term,
    durableCommit: Math.min(hardState.commit, entries.length),
    durableTerms: entries.map((entry) => entry.term),
    role,
    term,
    counted: role === "candidate" ? [...tracker.votes.keys()] : [],
    match: isLeader
      ? [...tracker.progress].map(([id, { matchIndex }]) => [id, matchIndex])
      : [],
  };
}

/** Returns true if a message can never have an effect on a member. */
export function hasNoEffect(hearing: Hearing, message: Message): boolean {
  const { durableTerm, role, term, counted } = hearing;
  // The term of a member never decreases below the term on disk.
  const isPast = message.term < durableTerm;
  const isPresent = message.term === durableTerm && term === durableTerm;
  // True if the member can never again be candidate or leader in the message's
  // term, because each campaign starts a new term. A crash can take the member
  // back to the term on disk, but the member then restarts as a follower.
  const isOut = message.term === durableTerm &&
    (term > durableTerm || role === "follower" || role === "preCandidate");
  switch (message.type) {
    case "requestVoteResponse":
      // A response has an effect if it contains a higher commit index, even if
      // the response is from an old term.
      if ((message.committed?.index ?? 0) > hearing.durableCommit) return false;
      return isPast || isOut || isPresent &&
          (role !== "candidate" || counted.includes(message.from));
    case "appendEntriesResponse":
      return isPast || isOut || isPresent && role === "leader" &&
          message.index < matchOf(hearing, message.from);
    case "heartbeatResponse":
      return isPast || isOut;
    default:
      return false;
  }
}

/**
 * Returns a simpler message that has the same effect, now and later. Returns
 * the message itself if there is no simpler one.
 */
export function simplifyMessage(hearing: Hearing, message: Message): Message {
  const { durableTerm, durableCommit, term } = hearing;
  const isPresent = message.term === durableTerm && term === durableTerm;
  const effective = (index: LogIndex) => index <= durableCommit ? 0 : index;
  switch (message.type) {
    case "requestVote":
      // A vote request of an old term has the same effect as an append of that
      // term: both are answered only with the current term.
      return message.term < durableTerm ? emptyAppend(message) : message;
    case "heartbeat":
      return message.term < durableTerm
        ? emptyAppend(message)
        : { ...message, commitIndex: effective(message.commitIndex) };
    case "appendEntries": {
      const { prevLogIndex } = message;
      // An append of an old term is answered only with the current term. An
      // append of committed entries is answered with the commit index.
      const isOld = message.term < durableTerm ||
        isPresent && prevLogIndex < durableCommit;
      if (isOld) return emptyAppend(message);
      const commitIndex = effective(message.commitIndex);
      return { ...message, commitIndex };
    }
    case "appendEntriesResponse": {
      const match = matchOf(hearing, message.from);
      // The leader ignores a hint that is not above the last matching entry.
      const isIgnored = isPresent && hearing.role === "leader" &&
        message.reject && message.hintIndex <= match;
      return isIgnored ? { ...message, hintIndex: 0, hintTerm: 0 } : message;
    }
    default:
      return message;
  }
}

/** Returns an append that only shows that its sender is leader. */
function emptyAppend({ from, to, term }: Message): AppendEntries {
  return {
    type: "appendEntries",
    from,
    to,
    term,
    prevLogIndex: 0,
    prevLogTerm: 0,
    commitIndex: 0,
    entries: [],
  };
}

/**
 * Simplifies an append whose entries the receiver already has. Only the commit
 * index remains.
 */
function commitOnly(
  { durableTerms }: Hearing,
  message: AppendEntries,
): Message {
  const { prevLogIndex, commitIndex, entries } = message;
  if (commitIndex > prevLogIndex) {
    // Keep the entries up to the commit index. An empty append at the commit
    // index would have the same effect, but it would become obsolete later. An
    // append is obsolete once the receiver has committed the entry after
    // `prevLogIndex`.
    const kept = entries.slice(0, commitIndex - prevLogIndex);
    return { ...message, entries: kept };
  }
  return {
    ...emptyAppend(message),
    prevLogIndex: commitIndex,
    prevLogTerm: durableTerms[commitIndex - 1] ?? 0,
    commitIndex,
  };
}

/**
 * Returns true if {@linkcode settled} may be able to simplify a message
 * further. That function also uses the state of the sender.
 */
export function maySettle(hearing: Hearing, message: Message): boolean {
  const { durableTerm, durableTerms, term } = hearing;
  const isPresent = message.term === durableTerm && term === durableTerm;
  switch (message.type) {
    case "heartbeat":
      return message.term < durableTerm;
    case "appendEntries": {
      if (message.term < durableTerm) return true;
      const { prevLogIndex, prevLogTerm, entries } = message;
      const isThere = (index: LogIndex, ofTerm: Term) =>
        durableTerms[index - 1] === ofTerm;
      return isPresent && prevLogIndex + entries.length > 0 &&
        (prevLogIndex === 0 || isThere(prevLogIndex, prevLogTerm)) &&
        entries.every((entry) => isThere(entry.index, entry.term));
    }
    default:
      return false;
  }
}

/**
 * Uses the state of a message's sender to simplify the message. Call this only
 * if {@linkcode maySettle} has returned true for the message.
 *
 * @param terms The highest term in the search.
 * @returns The simplified message, or `undefined` if the message has no effect.
 */
export function settled(
  hearing: Hearing,
  sender: Hearing,
  message: Message,
  terms: Term,
): Message | undefined {
  const header = { from: message.to, to: message.from };
  const hears = (term: Term, index: LogIndex) =>
    !hasNoEffect(sender, {
      type: "appendEntriesResponse",
      ...header,
      term,
      reject: false,
      index,
      hintIndex: 0,
      hintTerm: 0,
    });
  if (message.term < hearing.durableTerm) {
    for (let term = hearing.durableTerm; term <= terms; term++) {
      if (hears(term, 0)) return message;
    }
    return undefined;
  }
  if (message.type !== "appendEntries") return message;
  const matched = message.prevLogIndex + message.entries.length;
  // If the sender already knows that the receiver has all entries of the
  // message, only the commit index matters.
  if (hears(message.term, matched - 1)) return message;
  const isNewest = hears(message.term, matched);
  return !isNewest || matchOf(sender, message.to) === matched
    ? commitOnly(hearing, message)
    : message;
}
