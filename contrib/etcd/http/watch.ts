/**
 * Streams changes to clients as server-sent events.
 *
 * @module
 */
import type { KvMachine, KvWatchFilter } from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import { NOT_CACHED, sleep, unavailable } from "../internal/server.ts";
import { nextTask } from "../util/pause.ts";
import { EventEncoder, eventText } from "./watch_events.ts";
import type { Selection } from "./watch_selection.ts";

/** Settings of {@linkcode Watches}. */
export interface WatchLimits {
  /**
   * Maximum number of clients that watch or wait for a lock. Each of them uses
   * a connection for a long time.
   *
   * @default {5_000}
   */
  readonly maxWatches?: number | undefined;
  /**
   * Interval between keep-alive comments, in milliseconds. They stop proxies
   * from closing idle connections.
   *
   * @default {15_000}
   */
  readonly watchCommentMs?: number | undefined;
  /**
   * Maximum size of all events that clients have not read, in bytes. Events
   * that several clients share count once. @default {134_217_728}
   */
  readonly maxWatchBytes?: number | undefined;
}

/** What a client watches. */
export interface WatchRequest extends KvWatchFilter {
  /**
   * Checked before each keep-alive comment. The stream ends if the client's
   * token is no longer valid. Default: the token stays valid.
   */
  readonly isAllowed?: (() => boolean) | undefined;
  /**
   * For a stream with many watches: their keys, and the size of the request in
   * bytes.
   */
  readonly many?:
    | { readonly selection: Selection; readonly bytes: number }
    | undefined;
}

const DEFAULT_MAX_WATCHES = 5_000;
/**
 * A stream's keys stay in memory, so it takes one slot of `maxWatches` per this
 * many bytes of its request.
 */
const BYTES_PER_SLOT = 16 << 10;
/**
 * Revisions between progress updates for an idle stream, used while the history
 * is still filling up and its length is unknown.
 */
const PROGRESS_REVISIONS = 1_000;
const DEFAULT_MAX_BYTES = 128 << 20;
/** Backpressure threshold for a client's unread events. */
const MAX_UNREAD_BYTES = 4 << 20;
/**
 * While a client catches up with the history, the server prepares only this
 * many bytes in advance.
 */
const MAX_BACKLOG_BYTES = 256 << 10;
/**
 * Maximum size of a chunk. A client's progress is visible only chunk by chunk.
 */
const CHUNK_BYTES = 64 << 10;

const DEFAULT_COMMENT_MS = 15_000;
/** Interval between checks for stalled clients. */
const CHECK_MS = 25;
/**
 * A client with a full buffer is disconnected after stalling for this long. One
 * that keeps reading survives a burst of changes.
 */
const STALL_MS = 100;
/**
 * Like {@linkcode STALL_MS}, but for a client that catches up, and for a client
 * that has not read the end of its stream.
 */
const LONG_STALL_MS = 30_000;

/** Number of clients that get their changes in one step. */
const WATCHERS_PER_STEP = 50;
/**
 * Share of its time that the server may spend on sending changes. After each
 * step, the server pauses to keep to this share.
 */
const MAX_SHARE = 1 / 4;
/** Maximum pause after a step, even if the server then exceeds `MAX_SHARE`. */
const MAX_PAUSE_MS = 25;

/** Headers of every stream. */
export const WATCH_HEADERS = {
  "content-type": "text/event-stream",
  "cache-control": NOT_CACHED,
  // Without this header, nginx would hold back the events.
  "x-accel-buffering": "no",
};

/** The clients that watch one machine. */
interface Feed {
  readonly machine: KvMachine;
  readonly encoder: EventEncoder;
  readonly watchers: Set<Watcher>;
  /** Aborts when the last client has left. */
  readonly ending: AbortController;
  readonly commentTimer: ReturnType<typeof setInterval>;
}

/** One client. */
interface Watcher {
  readonly feed: Feed;
  readonly controller: ReadableStreamDefaultController<Uint8Array>;
  readonly filter: WatchRequest;
  /** `filter` serialized as a cache key. */
  readonly filterText: string;
  /** The revision of the machine when the stream began. */
  readonly newest: number;
  /** The stream contains all changes up to this revision. */
  last: number;
  /** The last event ID that was sent in the stream. */
  sent: number;
  /** True once the stream has reached the newest revision. */
  hasCaughtUp: boolean;
  /** True after the last event. */
  isOver: boolean;
  /** Number of unread bytes at the last check. */
  unread: number;
  /**
   * The sent data that the client has not read completely, the oldest first.
   */
  readonly held: Uint8Array[];
  /** Size of `held`. */
  heldBytes: number;
  /** When the client last read, or had nothing to read. */
  readAt: number;
  /**
   * Number of checks since the client last read, or since the server began to
   * wait for it.
   */
  checks: number;
}

/** The watches of a server. */
export class Watches {
  readonly #maxWatches: number;
  readonly #maxBytes: number;
  readonly #commentMs: number;
  /** Clients with unread data. */
  readonly #readers = new Set<Watcher>();
  /** Unread buffers with their reference counts. */
  readonly #unread = new Map<Uint8Array, number>();
  /** Size of `#unread`. */
  #unreadBytes = 0;
  readonly #feeds = new Map<KvMachine, Feed>();
  /** Clients that must read more before they get further events. */
  readonly #full = new Set<Watcher>();
  /** How much of `maxWatches` the streams use. */
  #slots = 0;
  /** Number of clients that wait for a lock. */
  lockCount = 0;
  #isClosed = false;
  #checkTimer: ReturnType<typeof setInterval> | undefined;

  /** The limits apply to all watches together. */
  constructor(limits: WatchLimits = {}) {
    this.#maxWatches = limits.maxWatches ?? DEFAULT_MAX_WATCHES;
    this.#maxBytes = limits.maxWatchBytes ?? DEFAULT_MAX_BYTES;
    this.#commentMs = limits.watchCommentMs ?? DEFAULT_COMMENT_MS;
  }

  /** Number of clients. */
  get count(): number {
    return [...this.#feeds.values()]
      .reduce((sum, { watchers }) => sum + watchers.size, 0);
  }

  /** Size of all events that clients have not read, in bytes. */
  get unreadBytes(): number {
    return this.#unreadBytes;
  }

  /**
   * Starts a stream of all changes after revision `last`.
   *
   * @param ready Further fields of the first event.
   * @throws {Problem} 503, if there are too many watches or the server stops.
   */
  open(
    machine: KvMachine,
    filter: WatchRequest,
    last: number,
    ready: object = {},
  ): Response {
    if (this.#isClosed) {
      throw unavailable("stopping", "Cannot watch: the member is stopping");
    }
    this.#checkRoom("watch");
    let watcher: Watcher;
    const stream = new ReadableStream<Uint8Array>({
      start: (controller) => {
        watcher = {
          feed: this.#feeds.get(machine) ?? this.#begin(machine),
          controller,
          filter: filter.many === undefined ? filter : {
            ...filter,
            locks: true,
            selects: filter.many.selection.selects,
          },
          filterText: JSON.stringify([filter.key, filter.prefix]),
          newest: machine.revision,
          last,
          sent: last,
          hasCaughtUp: false,
          isOver: false,
          unread: 0,
          held: [],
          heldBytes: 0,
          readAt: performance.now(),
          checks: 0,
        };
        // Add the client first, because `#send` may evict the only other one,
        // which would end the feed.
        this.#add(watcher);
        const data = { revision: last, ...ready };
        this.#send(watcher, eventText("ready", data, last));
        this.#fill(watcher);
      },
      pull: () => {
        this.#observe(watcher);
        if (this.#full.has(watcher)) this.#fill(watcher);
      },
      cancel: () => this.#forget(watcher),
    }, new ByteLengthQueuingStrategy({ highWaterMark: MAX_UNREAD_BYTES }));
    return new Response(stream, { headers: WATCH_HEADERS });
  }

  /**
   * Counts a lock waiter towards `maxWatches`.
   *
   * @returns A function to call when the client no longer waits.
   * @throws {Problem} 503, if there are too many of these clients.
   */
  countLock(): () => void {
    this.#checkRoom("wait for the lock");
    this.lockCount++;
    return () => {
      this.lockCount--;
    };
  }

  /**
   * Ends all streams and refuses new ones. Clients can resume on another
   * member.
   */
  close(): void {
    this.#isClosed = true;
    for (const machine of this.#feeds.keys()) this.end(machine);
    for (const watcher of this.#full) this.#release(watcher);
  }

  /** Ends all streams of a machine, because its group was deleted. */
  end(machine: KvMachine): void {
    for (const watcher of this.#feeds.get(machine)?.watchers ?? []) {
      this.#fill(watcher);
      this.#finish(watcher);
    }
  }

  /** @throws {Problem} 503, if there are too many clients. */
  #checkRoom(action: string): void {
    if (this.#slots + this.lockCount < this.#maxWatches) return;
    throw unavailable(
      "overloaded",
      `Cannot ${action}: ${this.#maxWatches} clients watch or wait for locks already, which is the limit`,
    );
  }

  #finish(watcher: Watcher): void {
    this.#sendProgress(watcher);
    if (watcher.isOver) return;
    this.#forget(watcher);
    watcher.controller.close();
  }

  /** Disconnects a client that does not read. */
  #drop(watcher: Watcher): void {
    this.#forget(watcher);
    watcher.isOver = true;
    watcher.controller.error(
      new Error("Cannot continue a watch: the client does not read"),
    );
  }

  #forget(watcher: Watcher): void {
    this.#remove(watcher);
    this.#release(watcher);
    this.#free(watcher, 0);
  }

  /** Starts to send the changes of a machine. */
  #begin(machine: KvMachine): Feed {
    const feed: Feed = {
      machine,
      encoder: new EventEncoder(machine),
      watchers: new Set(),
      ending: new AbortController(),
      commentTimer: setInterval(() => this.#comment(feed), this.#commentMs),
    };
    this.#feeds.set(machine, feed);
    void this.#run(feed);
    return feed;
  }

  /** Sends changes until the last client has left. */
  async #run({ ending: { signal }, machine, watchers }: Feed): Promise<void> {
    while (!signal.aborted) {
      await machine.changed(signal);
      for (let sent = 0; sent < machine.revision && !signal.aborted;) {
        // Yield first, so that writers get their responses before watchers get
        // events.
        await nextTask();
        sent = machine.revision;
        let startedAt = performance.now();
        let count = 0;
        for (const watcher of watchers) {
          this.#fill(watcher, sent);
          if (++count % WATCHERS_PER_STEP > 0) continue;
          await rest(startedAt, signal);
          startedAt = performance.now();
        }
        await rest(startedAt, signal);
      }
    }
  }

  #add(watcher: Watcher): void {
    watcher.feed.watchers.add(watcher);
    watcher.feed.machine.watchers.add(watcher);
    this.#slots += countSlots(watcher);
  }

  #remove(watcher: Watcher): void {
    const { commentTimer, ending, machine, watchers } = watcher.feed;
    if (!watchers.delete(watcher)) return;
    machine.watchers.delete(watcher);
    this.#slots -= countSlots(watcher);
    if (watchers.size > 0) return;
    this.#feeds.delete(machine);
    ending.abort();
    clearInterval(commentTimer);
  }

  /**
   * Sends the changes up to the revision `newest`. Stops earlier if the client
   * has too many unread bytes.
   */
  #fill(watcher: Watcher, newest = watcher.feed.machine.revision): void {
    const { feed: { encoder }, filter, filterText } = watcher;
    while (watcher.last < newest && !watcher.isOver) {
      const limit = watcher.hasCaughtUp ? MAX_UNREAD_BYTES : MAX_BACKLOG_BYTES;
      if (unreadBytes(watcher) >= limit) return this.#hold(watcher);
      const name = filter.many?.selection.nameAfter(watcher.last) ?? filterText;
      const events = encoder.after(watcher.last, filter, name);
      if (events === null) return this.#cutOff(watcher);
      // Remove the watcher from `#full` first. Otherwise `send` could call
      // `pull`, which would add later events between the chunks of these
      // events.
      this.#release(watcher);
      watcher.last = events.through;
      if (events.last > 0) watcher.sent = events.last;
      this.#send(watcher, events.bytes);
    }
    watcher.hasCaughtUp = true;
    if (isProgressDue(watcher)) this.#sendProgress(watcher);
  }

  /**
   * Sends the stream's current revision, so that the client can resume even
   * after its last event has been compacted.
   */
  #sendProgress(watcher: Watcher): void {
    const { filter, isOver, last, sent } = watcher;
    if (isOver || last <= sent) return;
    watcher.sent = last;
    // Only browsers store an ID without data. Other parsers need an event.
    this.#send(
      watcher,
      filter.many === undefined
        ? `:\nid: ${last}\n\n`
        : eventText("progress", { revision: last }, last),
    );
  }

  /** Ends the stream of a client that is too slow. */
  #cutOff(watcher: Watcher): void {
    this.#remove(watcher);
    this.#release(watcher);
    this.#sendProgress(watcher);
    if (watcher.isOver) return;
    this.#send(watcher, eventText("lagging", { revision: watcher.sent }));
    if (watcher.isOver) return;
    watcher.controller.close();
    // The client gets time to read the end of its stream.
    watcher.readAt = performance.now();
    watcher.isOver = true;
    this.#hold(watcher);
  }

  /** Waits until the client reads. */
  #hold(watcher: Watcher): void {
    if (this.#full.has(watcher)) return;
    watcher.checks = 0;
    this.#full.add(watcher);
    this.#checkTimer ??= setInterval(() => this.#check(), CHECK_MS);
  }

  #release(watcher: Watcher): void {
    if (!this.#full.delete(watcher) || this.#full.size > 0) return;
    clearInterval(this.#checkTimer);
    this.#checkTimer = undefined;
  }

  /** Disconnects stalled clients. */
  #check(): void {
    for (const watcher of this.#full) {
      const { controller, hasCaughtUp, isOver } = watcher;
      if (isOver && controller.desiredSize === 0) {
        // The client has read everything.
        this.#forget(watcher);
        continue;
      }
      this.#observe(watcher);
      const limitMs = hasCaughtUp && !isOver ? STALL_MS : LONG_STALL_MS;
      // Count checks rather than time: after a pause of this process, the timer
      // can fire before the client's reads are noticed.
      if (++watcher.checks * CHECK_MS <= limitMs) continue;
      if (isOver) this.#drop(watcher);
      else this.#cutOff(watcher);
    }
  }

  /** Sends a comment to each client that has read everything. */
  #comment({ watchers }: Feed): void {
    for (const watcher of watchers) {
      if (watcher.filter.isAllowed?.() === false) this.#finish(watcher);
      else if (unreadBytes(watcher) === 0) {
        // For a single watch, the progress update doubles as the keep-alive
        // comment.
        const isSingle = watcher.filter.many === undefined;
        const needsComment = !isSingle || watcher.last <= watcher.sent;
        this.#sendProgress(watcher);
        if (needsComment && !watcher.isOver) this.#send(watcher, ":\n\n");
      }
    }
  }

  /**
   * Sends data. While the total of unread bytes is over the limit, evicts the
   * client that has stalled longest, which can resume without loss. The last
   * client is spared, so that an event of any size can be delivered.
   */
  #send(watcher: Watcher, content: string | Uint8Array): void {
    const { controller } = watcher;
    const bytes = typeof content === "string" ? Buffer.from(content) : content;
    this.#observe(watcher);
    if (bytes.length === 0) return;
    for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
      controller.enqueue(bytes.subarray(at, at + CHUNK_BYTES));
    }
    watcher.held.push(bytes);
    watcher.heldBytes += bytes.length;
    this.#readers.add(watcher);
    const clients = this.#unread.get(bytes) ?? 0;
    this.#unread.set(bytes, clients + 1);
    if (clients === 0) this.#unreadBytes += bytes.length;
    this.#observe(watcher);
    while (this.#unreadBytes > this.#maxBytes && this.#readers.size > 1) {
      const [first = watcher, ...others] = this.#readers;
      this.#drop(
        others.reduce((a, b) => b.readAt < a.readAt ? b : a, first),
      );
    }
  }

  /** Records the time if the client has read data since the last call. */
  #observe(watcher: Watcher): void {
    const unread = unreadBytes(watcher);
    if (unread === 0 || unread < watcher.unread) {
      watcher.readAt = performance.now();
      watcher.checks = 0;
    }
    watcher.unread = unread;
    this.#free(watcher, unread);
  }

  /** Stops counting the data that a client has read. */
  #free(watcher: Watcher, unread: number): void {
    const { held } = watcher;
    for (let [bytes] = held; bytes !== undefined; [bytes] = held) {
      if (watcher.heldBytes - bytes.length < unread) return;
      held.shift();
      watcher.heldBytes -= bytes.length;
      const clients = this.#unread.get(bytes) ?? 1;
      if (clients > 1) this.#unread.set(bytes, clients - 1);
      else {
        this.#unread.delete(bytes);
        this.#unreadBytes -= bytes.length;
      }
    }
    this.#readers.delete(watcher);
  }
}

function countSlots({ filter: { many } }: Watcher): number {
  return Math.ceil((many?.bytes ?? 1) / BYTES_PER_SLOT);
}

/**
 * Returns true if a client needs a newer event ID to resume from. On a busy
 * store, its last ID could be compacted before the next keep-alive, and the
 * connection may drop at any time.
 */
function isProgressDue({ feed, filter, last, newest, sent }: Watcher): boolean {
  // A multi-watch client replaces its stream only after learning that it has
  // caught up.
  if (filter.many !== undefined && sent < newest && last >= newest) return true;
  const { oldestRevision, revision } = feed.machine;
  const most = oldestRevision === 0
    ? PROGRESS_REVISIONS
    : (revision - oldestRevision) / 4;
  return last - sent > most;
}

function unreadBytes({ controller }: Watcher): number {
  return MAX_UNREAD_BYTES - (controller.desiredSize ?? MAX_UNREAD_BYTES);
}

/** Waits after a step, so that other work gets its share of the time. */
async function rest(startedAt: number, signal: AbortSignal): Promise<void> {
  // The server writes to the sockets before the next task. Include this work in
  // the measured time.
  await nextTask();
  const tookMs = performance.now() - startedAt;
  await sleep(Math.min(tookMs * (1 / MAX_SHARE - 1), MAX_PAUSE_MS), { signal });
}
