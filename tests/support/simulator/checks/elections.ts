/**
 * The votes and the leaders of all terms.
 *
 * @module
 */
import type { LogIndex, MemberId, Term } from "../../../../src/core/types.ts";

/** Records votes: a voter may vote for one candidate in each term. */
export class VoteRegister {
  /** Votes of voters that lost their disk: term, voter and candidate. */
  readonly #lost = new Set<string>();
  readonly #votes = new Map<Term, (MemberId | undefined)[]>();

  /**
   * Records a vote. Returns the candidate that the voter chose earlier in the
   * same term, if there is one.
   */
  note(term: Term, voter: MemberId, candidate: MemberId): MemberId | undefined {
    const votes = this.#votes.getOrInsert(term, []);
    const before = votes[voter];
    votes[voter] = candidate;
    return before;
  }

  /**
   * Called when the disk of a voter was replaced. The voter may then vote again
   * in the same term. Its earlier votes may still be in flight, so
   * `hasVotedFor` still returns true for them.
   */
  forget(voter: MemberId): void {
    for (const [term, votes] of this.#votes) {
      this.#lost.add(`${term} ${voter} ${votes[voter]}`);
      votes[voter] = undefined;
    }
  }

  hasVotedFor(term: Term, voter: MemberId, candidate: MemberId): boolean {
    return this.#votes.get(term)?.[voter] === candidate ||
      this.#lost.has(`${term} ${voter} ${candidate}`);
  }
}

/** The log of a leader at its election. */
export interface LeaderLog {
  readonly id: MemberId;
  readonly generation: number;
  /** Terms of the entries that earlier leaders appended, from index 1 on. */
  readonly inherited: readonly Term[];
  /** Last index of the leader's log so far. */
  lastIndex: LogIndex;
}

/**
 * Looks up an entry's term in the log of `term`'s leader; 0 if it is absent.
 */
export function leaderLogTermAt(
  reign: LeaderLog,
  term: Term,
  index: LogIndex,
): Term {
  if (index > reign.lastIndex || index < 1) return 0;
  return reign.inherited[index - 1] ?? term;
}
