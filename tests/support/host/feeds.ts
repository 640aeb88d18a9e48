/**
 * Helpers for tests of the change feed.
 *
 * @module
 */
import { isRaftError } from "../../../src/contracts/errors.ts";
import type { FeedItem } from "../../../src/host/options.ts";

/** Reads a feed in the background. */
export class FeedReader<E> {
  readonly items: FeedItem<E>[] = [];
  /** `open`, `ended`, or the code of the error that the iteration threw. */
  state = "open";
  message: string | undefined;
  /** Resolves when the state is no longer `open`. */
  readonly done: Promise<void>;

  constructor(feed: AsyncIterable<FeedItem<E>>) {
    this.done = this.#read(feed);
  }

  get events(): E[] {
    return this.items.map(({ event }) => event);
  }

  async #read(feed: AsyncIterable<FeedItem<E>>): Promise<void> {
    try {
      for await (const item of feed) this.items.push(item);
      this.state = "ended";
    } catch (error) {
      this.message = String(error);
      this.state = isRaftError(error) ? error.code : String(error);
    }
  }
}
