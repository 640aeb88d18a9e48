/**
 * Lists the full segments of a log and counts the reads in progress.
 *
 * @module
 */
import { addCount } from "../../src/util/maps.ts";
import type { SealedSegment } from "./segment.ts";

/** All segments before the active one. */
export class SealedSegments {
  /** The segments, oldest first. Their numbers have no gaps. */
  readonly #sealed: SealedSegment[];
  /**
   * Number of reads in progress per segment. Segments without reads are absent.
   */
  readonly #readers = new Map<number, number>();
  /** Called when the last read of the oldest segment ends. */
  readonly #onReleased: () => void;
  readonly #waiting: (() => void)[] = [];

  constructor(sealed: readonly SealedSegment[], onReleased: () => void) {
    this.#sealed = [...sealed];
    this.#onReleased = onReleased;
  }

  /** All full segments, oldest first. */
  get sealed(): readonly SealedSegment[] {
    return this.#sealed;
  }

  add(segment: SealedSegment): void {
    this.#sealed.push(segment);
  }

  /** Removes the oldest segment, which was deleted. */
  dropOldest(): void {
    this.#sealed.shift();
  }

  /** True if a read of the segment is in progress. */
  isHeld(sequence: number): boolean {
    return this.#readers.has(sequence);
  }

  /** Resolves the next time that the last read of a segment ends. */
  untilReleased(): Promise<void> {
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  /** Protects segments from deletion until the returned function is called. */
  hold(sequences: Iterable<number>): () => void {
    const held = new Set(sequences);
    for (const sequence of held) addCount(this.#readers, sequence, 1);
    return () => {
      for (const sequence of held) this.#release(sequence);
    };
  }

  #release(sequence: number): void {
    if (addCount(this.#readers, sequence, -1) > 0) return;
    if (sequence === this.#sealed[0]?.sequence) this.#onReleased();
    for (const resolve of this.#waiting.splice(0)) resolve();
  }
}
