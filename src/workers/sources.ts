/**
 * Data that another thread reads, such as a snapshot, a backup or a change
 * feed.
 *
 * @module
 */
import { RaftError } from "../contracts/errors.ts";

/** Data that can be read once. */
export interface OneTimeSource {
  /** Yields the data from an offset on, by default from the start. */
  chunks(fromOffset?: number): AsyncIterable<object>;
  /** Frees the data. Called at the end, even if nothing was read. */
  release?(): void;
}

/** A source and the position of its reader. */
interface OpenSource {
  readonly source: OneTimeSource;
  /** `undefined` until the reader requests the first chunk. */
  iterator: AsyncIterator<object> | undefined;
}

/** The streams that a thread offers. The other thread pulls each chunk. */
export class Sources {
  readonly #open = new Map<number, OpenSource>();
  #lastNumber = 0;

  /** Registers a source, and returns its id. */
  add(source: OneTimeSource): number {
    this.#open.set(++this.#lastNumber, { source, iterator: undefined });
    return this.#lastNumber;
  }

  /** Returns the next chunk, or `null` at the end. */
  async next(
    number: number,
    fromOffset: number | undefined,
  ): Promise<object | null> {
    const open = this.#open.get(number);
    if (open === undefined) {
      throw new RaftError(
        "stopped",
        "Cannot read the data: it was already released",
      );
    }
    open.iterator ??= open.source.chunks(fromOffset)[Symbol.asyncIterator]();
    const { done, value } = await open.iterator.next();
    return done === true ? null : value;
  }

  /** Idempotent. */
  release(number: number): void {
    const open = this.#open.get(number);
    if (open === undefined) return;
    this.#open.delete(number);
    open.iterator?.return?.().catch(() => {});
    open.source.release?.();
  }
}
