/**
 * Proposals that wait until the entry at their index is applied, even if their
 * callers have given up.
 *
 * @module
 */
import type { LogIndex } from "../../core/types.ts";
import type { Proposal } from "./proposal.ts";

/**
 * Appended proposals by log index. If leaders of different terms reused an
 * index, its proposals are chained through `nextWaiter` (H105).
 */
export class AppendedProposals<R> {
  readonly #waiters = new Map<LogIndex, Proposal<R>>();
  #bytes = 0;
  #callCount = 0;

  get callCount(): number {
    return this.#callCount;
  }

  /** Total size of the commands. */
  get bytes(): number {
    return this.#bytes;
  }

  /** Returns one of the proposals that wait at an index. */
  at(index: LogIndex): Proposal<R> | undefined {
    return this.#waiters.get(index);
  }

  /** Returns a copy, so that the caller may remove proposals. */
  list(): Proposal<R>[] {
    const all = [...this.#waiters.values()];
    for (const { nextWaiter } of all) if (nextWaiter) all.push(nextWaiter);
    return all;
  }

  add(proposal: Proposal<R>): void {
    this.#bytes += proposal.bytes;
    this.#callCount += proposal.callCount;
    proposal.nextWaiter = this.#waiters.get(proposal.index) ?? null;
    this.#waiters.set(proposal.index, proposal);
  }

  remove(proposal: Proposal<R>): void {
    const { index, nextWaiter } = proposal;
    this.#bytes -= proposal.bytes;
    this.#callCount -= proposal.callCount;
    proposal.nextWaiter = null;
    let other = this.#waiters.get(index) ?? null;
    if (other === proposal) {
      if (nextWaiter === null) this.#waiters.delete(index);
      else this.#waiters.set(index, nextWaiter);
      return;
    }
    while (other !== null && other.nextWaiter !== proposal) {
      other = other.nextWaiter;
    }
    if (other !== null) other.nextWaiter = nextWaiter;
  }
}
