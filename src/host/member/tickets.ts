/**
 * Recognises forwarded proposals that arrive twice.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";

/**
 * Distinguishes a late proposal from a proposal after a restart of the sender
 * (H96). The ticket of a late proposal is lower than the sender's latest ticket
 * by less than this number, because a sender never has so many proposals on the
 * way. After a restart, the tickets begin at a random number, which is almost
 * never in this range.
 */
const MAX_PENDING_TICKETS = 2 ** 24;
/** A late proposal is accepted if fewer tickets than this came after it. */
const MAX_LATE_TICKETS = 1_024;
/**
 * The tickets of this many members are kept. A configuration has at most 100
 * members, but a faulty member can send proposals with any other id.
 */
const MAX_SENDERS = 256;

/** Tickets from `first` to `last`. */
interface Range {
  readonly first: number;
  readonly last: number;
}

/** The tickets of one member's proposals. */
interface Tickets {
  readonly highest: number;
  /** Lower tickets that may still arrive. */
  readonly missing: readonly Range[];
}

/**
 * The tickets of the proposals that other members have forwarded to a group on
 * this host. The host keeps them while the group is stopped, because its
 * connections may still deliver a second copy of an old proposal.
 */
export class ReceivedTickets {
  /** The members that sent the latest proposals are at the end. */
  readonly #tickets = new Map<MemberId, Tickets>();

  /**
   * Records the ticket of a received proposal. Returns false if the same
   * proposal has already arrived, or if it arrives far too late.
   *
   * An earlier proposal can arrive after a later one, for example if a third
   * host has passed on only one of them. Do not ignore the earlier proposal:
   * nobody would answer it, and its caller would wait until the deadline.
   */
  take(from: MemberId, ticket: number): boolean {
    const { highest, missing } = this.#tickets.get(from) ??
      { highest: 0, missing: [] };
    const ahead = ticket - highest;
    if (ahead <= 0 && ahead > -MAX_PENDING_TICKETS) {
      const rest = missing.flatMap((range) => without(range, ticket));
      const isNew = countOf(rest) < countOf(missing);
      if (isNew) this.#keep(from, { highest, missing: rest });
      return isNew;
    }
    // If the ticket is far lower, the sender has restarted.
    const oldest = ticket - MAX_LATE_TICKETS;
    const first = ahead < 0 ? oldest : Math.max(highest + 1, oldest);
    const ranges = [...missing, { first, last: ticket - 1 }];
    this.#keep(from, {
      highest: ticket,
      missing: ranges.filter(({ first, last }) =>
        first <= last && last >= oldest && last < ticket
      ),
    });
    return true;
  }

  #keep(from: MemberId, tickets: Tickets): void {
    this.#tickets.delete(from);
    this.#tickets.set(from, tickets);
    if (this.#tickets.size <= MAX_SENDERS) return;
    for (const oldest of this.#tickets.keys()) {
      this.#tickets.delete(oldest);
      return;
    }
  }
}

/** Returns the parts of a range before and after a ticket. */
function without({ first, last }: Range, ticket: number): Range[] {
  if (ticket < first || ticket > last) return [{ first, last }];
  return [{ first, last: ticket - 1 }, { first: ticket + 1, last }]
    .filter((part) => part.first <= part.last);
}

function countOf(ranges: readonly Range[]): number {
  return ranges.reduce((sum, { first, last }) => sum + last - first + 1, 0);
}
