/**
 * Serves a set of watches from one stream at a time.
 *
 * The servers keep no state between requests. To add a watch, the client
 * replaces the stream with one in which every watch resumes after its own
 * revision, exactly as it does after a broken connection.
 *
 * @module
 */
import { noop, unlessAborted } from "../internal/client.ts";
import { KvError, type Members } from "./members.ts";
import {
  badStream,
  Connection,
  MAX_RESPONSE_MS,
  type ServerEvent,
  tooLate,
} from "./watch.ts";
import { type Watch, WatchStream } from "./watch_stream.ts";

/**
 * Minimum interval between streams, so that watches added in quick succession
 * share a request.
 */
const MIN_STREAM_MS = 25;
/**
 * Readiness is checked after each keep-alive comment, or at this interval if
 * streams are replaced before one arrives.
 */
const CHECK_MS = 20_000;

/** Decides when watches leave a lane. */
export interface LaneExit {
  /** Returns true if the stream must end so that watches can change lanes. */
  isDue(stream: WatchStream): boolean;
  /**
   * Moves watches to another lane. Called after such a stream has ended and
   * each watch knows where to resume, so no change is lost or repeated.
   */
  move(stream: WatchStream): void;
}

/** Watches that share a connection. */
export class WatchLane {
  readonly #members: Members;
  readonly #timeoutMs: number;
  readonly #exit: LaneExit;
  readonly #watches = new Set<Watch>();
  #isRunning = false;
  /** Ends the current stream or pause without triggering a failover. */
  #ending = new AbortController();
  /** True if a watch waits for the next stream. */
  #isStale = false;
  /** True while the stream has caught up and waits for its next event. */
  #isIdle = false;
  /** Number of failed streams since the last change. */
  #failures = 0;
  #checkedAt = 0;

  /** @param timeoutMs Time limit for starting a watch. */
  constructor(members: Members, timeoutMs: number, exit: LaneExit) {
    this.#members = members;
    this.#timeoutMs = timeoutMs;
    this.#exit = exit;
  }

  /** Adds a watch, which may have a backlog. */
  add(watch: Watch): void {
    watch.setSynced(false);
    this.#watches.add(watch);
    this.#refresh();
  }

  /** Resumes a paused watch, if it belongs to this lane. */
  resume(watch: Watch): void {
    if (this.#watches.has(watch)) this.add(watch);
  }

  /** Removes a watch, if it belongs to this lane. */
  remove(watch: Watch): void {
    if (this.#watches.delete(watch) && !this.#hasActive()) this.#ending.abort();
  }

  #hasActive(): boolean {
    for (const { isActive } of this.#watches) if (isActive) return true;
    return false;
  }

  /** Asks for a stream that contains all active watches. */
  #refresh(): void {
    this.#isStale = true;
    if (this.#isIdle) this.#ending.abort();
    if (this.#isRunning) return;
    this.#isRunning = true;
    // Watches that begin in the same turn share the first request.
    queueMicrotask(() => void this.#run());
  }

  /** Opens one stream after another, as long as a watch needs one. */
  async #run(): Promise<void> {
    this.#failures = 0;
    this.#checkedAt = performance.now();
    while (this.#hasActive()) {
      const openedAt = performance.now();
      const hasFailed = await this.#connect();
      // An outage can leave any watch with a backlog.
      if (hasFailed) { for (const one of this.#watches) one.setSynced(false); }
      if (!this.#hasActive()) break;
      const { signal } = this.#ending = new AbortController();
      const pause = hasFailed
        ? this.#members.pause(++this.#failures)
        : sleep(openedAt + MIN_STREAM_MS - performance.now());
      await unlessAborted(pause, signal).catch(noop);
    }
    this.#isRunning = false;
  }

  /**
   * Opens and reads a stream. Returns false if the client itself has ended it.
   */
  async #connect(): Promise<boolean> {
    const watches = [...this.#watches].filter(({ isActive }) => isActive);
    const stream = new WatchStream(watches);
    const { signal } = this.#ending = new AbortController();
    const connection = new Connection(this.#members, signal);
    this.#isStale = false;
    try {
      const limitMs = this.#responseTimeout(watches);
      const events = await connection.open(stream.request, limitMs);
      const isHealthy = await this.#read(events, stream, connection);
      if (signal.aborted) return false;
      if (!isHealthy) this.#members.leave(connection.url);
      if (!stream.hasBegun) {
        const reason = "the stream ended without an event";
        throw badStream({ reason, retryable: true });
      }
    } catch (error) {
      if (signal.aborted) return false;
      for (const watch of watches) this.#fail(watch, error);
    } finally {
      this.#isIdle = false;
      stream.end();
      connection.end();
      if (this.#exit.isDue(stream)) this.#exit.move(stream);
    }
    return true;
  }

  /** Dispatches the events. Returns true if the member is healthy. */
  async #read(
    events: AsyncIterable<ServerEvent>,
    stream: WatchStream,
    connection: Connection,
  ): Promise<boolean> {
    for await (const event of events) {
      this.#isIdle = false;
      const { type } = event;
      // The member ends the stream because this program reads too slowly.
      if (type === "lagging") return true;
      stream.receive(event);
      // Only a change proves that this member makes progress.
      if (type === "change") this.#failures = 0;
      // Check readiness, because a partitioned member still sends keep-alives.
      if (
        type === undefined || performance.now() - this.#checkedAt > CHECK_MS
      ) {
        const isReady = await connection.isReady();
        this.#checkedAt = performance.now();
        if (!isReady) return false;
      }
      const isOutdated = this.#isStale || stream.isWasteful;
      if (this.#exit.isDue(stream) || (stream.isReplaceable && isOutdated)) {
        this.#ending.abort();
        return true;
      }
      this.#isIdle = stream.isReplaceable;
    }
    return false;
  }

  /**
   * Returns a timeout that leaves new watches time to try the remaining
   * members.
   */
  #responseTimeout(watches: readonly Watch[]): number {
    const now = performance.now();
    return watches.reduce((limitMs, { deadline, failures, hasBegun }) => {
      const untried = this.#members.count - failures;
      return hasBegun || untried <= 1
        ? limitMs
        : Math.min(limitMs, (deadline - now) / untried);
    }, MAX_RESPONSE_MS);
  }

  /** Ends a watch after a failed request, unless it may try again. */
  #fail(watch: Watch, error: unknown): void {
    if (!(error instanceof KvError && error.retryable)) return watch.end(error);
    const isOver = ++watch.failures >= this.#members.count &&
      performance.now() > watch.deadline;
    if (isOver && !watch.hasBegun) watch.end(tooLate(this.#timeoutMs, error));
  }
}

async function sleep(ms: number): Promise<void> {
  if (ms > 0) await new Promise((resolve) => setTimeout(resolve, ms));
}
