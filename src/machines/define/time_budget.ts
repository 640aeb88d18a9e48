/**
 * Stops a handler before it blocks its member long enough to cause an election.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";

/** Keeps the clock off the path of small handlers. */
const ACCESSES_PER_READING = 8;
/** Decoding or encoding this much can take as long as several accesses. */
const BYTES_PER_ACCESS = 256;

/**
 * The time that one call may take. The longest gap between two clock readings is
 * free, because the process may have been paused or collecting garbage.
 */
export class TimeBudget {
  readonly #name: string;
  readonly #limitMs: number;
  #accessCount = 0;
  #readAt: number | undefined;
  #longestGapMs = 0;
  #spentMs = 0;

  constructor(name: string, limitMs: number) {
    this.#name = name;
    this.#limitMs = limitMs;
  }

  /**
   * @param bytes What the access has decoded or encoded.
   * @throws {RaftError} `tooSlow`.
   */
  countAccess(bytes = 0): void {
    if (this.#limitMs === Infinity) return;
    this.#accessCount += 1 + Math.floor(bytes / BYTES_PER_ACCESS);
    if (this.#accessCount >= ACCESSES_PER_READING) {
      this.#accessCount = 0;
      const now = performance.now();
      const gapMs = now - (this.#readAt ?? now);
      this.#readAt = now;
      this.#spentMs += Math.min(gapMs, this.#longestGapMs);
      this.#longestGapMs = Math.max(gapMs, this.#longestGapMs);
    }
    this.assertKept();
  }

  /** @throws {RaftError} `tooSlow`. */
  assertKept(): void {
    if (this.#spentMs <= this.#limitMs) return;
    throw new RaftError(
      "tooSlow",
      `Cannot finish ${this.#name}: it ran for more than ${this.#limitMs} ms (half the election timeout). Give scans a limit, and continue in another call or a timer`,
    );
  }
}
