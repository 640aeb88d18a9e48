/**
 * Counts the reads and writes that the charts of the dashboard show.
 *
 * @module
 */
import { isRaftError } from "../../contracts/errors.ts";

/**
 * Length of a time slot. A report contains the sum of the requests in each
 * slot.
 */
export const SLOT_MS = 2_000;
/** Number of time slots in a report. Together, they cover two minutes. */
export const SLOTS = 60;

/** The requests of one kind that ended in a time slot. */
export interface Slot {
  /** Requests that did not fail. */
  count: number;
  /** Total duration of these requests, in milliseconds. */
  totalMs: number;
  /** Requests that failed because of the cluster. */
  failed: number;
}

/** Counts the requests of the last two minutes, as metrics of a host. */
export class Traffic {
  /** The non-empty slots of each kind, by slot number. */
  readonly #slots = {
    read: new Map<number, Slot>(),
    write: new Map<number, Slot>(),
  };

  /** Counts a request that has succeeded after `ms` milliseconds. */
  succeeded(kind: "read" | "write", ms: number): void {
    const slot = this.#current(kind);
    slot.count += 1;
    slot.totalMs += ms;
  }

  /** Ignores invalid and aborted calls, which say nothing about the cluster. */
  failed(kind: "read" | "write", error: unknown): void {
    if (isRaftError(error) && error.retryable) this.#current(kind).failed += 1;
  }

  /** Returns the latest complete slots, oldest first; `null` without requests. */
  latest(kind: "read" | "write"): (Slot | null)[] {
    const first = currentNumber() - SLOTS;
    return Array.from(
      { length: SLOTS },
      (_, i) => this.#slots[kind].get(first + i) ?? null,
    );
  }

  #current(kind: "read" | "write"): Slot {
    const slots = this.#slots[kind];
    const number = currentNumber();
    return slots.getOrInsertComputed(number, () => {
      for (const old of slots.keys()) {
        if (old < number - SLOTS) slots.delete(old);
      }
      return { count: 0, totalMs: 0, failed: 0 };
    });
  }
}

function currentNumber(): number {
  return Math.floor(performance.now() / SLOT_MS);
}
