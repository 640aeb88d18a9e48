/**
 * Serves all watches of a client from at most two streams.
 *
 * Runtimes limit the number of concurrent requests: Bun to 256, and browsers to
 * six for each server. With a request for each watch, the watches would leave
 * no room for other calls.
 *
 * A stream is ordered by revision, so one watch's backlog would delay all
 * others. Like etcd, the client therefore separates synced from unsynced
 * watches. Only the size of a backlog matters, which a revision does not
 * reveal. So every watch begins in the live lane, moves to the catch-up lane if
 * its backlog turns out to be large, and returns when it has caught up.
 *
 * @module
 */
import {
  addOnAbort,
  removeOnAbort,
  unlessAborted,
} from "../internal/client.ts";
import { MAX_WATCH_COUNT, MAX_WATCHES_BYTES } from "./format.ts";
import { KvError, type Members } from "./members.ts";
import type { KvClientWatchOptions, KvWatchEvent } from "./watch.ts";
import { WatchLane } from "./watch_lane.ts";
import { Watch, type WatchStream } from "./watch_stream.ts";

/** A stream of the live lane ends after this many bytes of backlog. */
const MAX_BACKLOG_BYTES = 256 << 10;
/**
 * After backlogs have cut this many streams short, an unsynced watch leaves the
 * live lane even if it has received nothing. Otherwise, thousands of backlogs
 * would be found one by one while the synced watches wait.
 */
const MAX_DELAYS = 4;

/** The watches of a client. */
export class WatchSet {
  readonly #timeoutMs: number;
  readonly #watches = new Set<Watch>();
  /** Maximum size of the watches in a request. */
  #bytes = 0;
  readonly #live: WatchLane;
  readonly #catchUp: WatchLane;

  /**
   * @param timeoutMs Time limit for starting a watch. The client tries each
   *   member at least once, even if this takes longer.
   */
  constructor(members: Members, timeoutMs: number) {
    this.#timeoutMs = timeoutMs;
    this.#live = new WatchLane(members, timeoutMs, {
      isDue: ({ backlogBytes, hasCaughtUp }) =>
        !hasCaughtUp && backlogBytes > MAX_BACKLOG_BYTES,
      move: (stream) => this.#demote(stream),
    });
    this.#catchUp = new WatchLane(members, timeoutMs, {
      isDue: ({ hasCaughtUp }) => hasCaughtUp,
      move: (stream) => this.#promote(stream),
    });
  }

  /**
   * Yields the changes in order, each once.
   *
   * @throws {KvError} If a member refuses the watch, if no member responds to
   *   the first request in time, or if the client has too many watches.
   */
  async *watch(
    options: KvClientWatchOptions & { readonly signal: AbortSignal },
  ): AsyncGenerator<KvWatchEvent, void, undefined> {
    const { signal } = options;
    const watch = new Watch(options, performance.now() + this.#timeoutMs);
    signal.throwIfAborted();
    this.#add(watch);
    // The signal can abort while the generator is suspended.
    const remove = () => this.#remove(watch);
    addOnAbort(signal, remove);
    try {
      for (;;) {
        if (watch.resume()) {
          this.#live.resume(watch);
          this.#catchUp.resume(watch);
        }
        yield await unlessAborted(watch.next(), signal);
        signal.throwIfAborted();
      }
    } finally {
      removeOnAbort(signal, remove);
      remove();
    }
  }

  #remove(watch: Watch): void {
    if (!this.#watches.delete(watch)) return;
    watch.end();
    this.#bytes -= watch.bytes;
    this.#live.remove(watch);
    this.#catchUp.remove(watch);
  }

  #add(watch: Watch): void {
    const { size } = this.#watches;
    const bytes = this.#bytes + watch.bytes;
    if (size >= MAX_WATCH_COUNT || bytes > MAX_WATCHES_BYTES) {
      throw new KvError({
        code: "overloaded",
        message: `Cannot watch: the client would have ${
          size + 1
        } watches with ${bytes} bytes, expected at most ${MAX_WATCH_COUNT} with ${MAX_WATCHES_BYTES} bytes; watch a common prefix instead`,
        outcome: undefined,
        retryable: true,
      });
    }
    this.#watches.add(watch);
    this.#bytes = bytes;
    this.#live.add(watch);
  }

  /** Moves the watches that delay the live lane to the catch-up lane. */
  #demote(stream: WatchStream): void {
    for (const watch of stream.watches) {
      if (watch.isSynced) continue;
      if (!stream.hasServed(watch) && ++watch.delays < MAX_DELAYS) continue;
      this.#live.remove(watch);
      this.#catchUp.add(watch);
    }
  }

  /** Moves watches that have caught up back to the live lane. */
  #promote(stream: WatchStream): void {
    for (const watch of stream.watches) {
      this.#catchUp.remove(watch);
      this.#live.add(watch);
    }
  }
}
