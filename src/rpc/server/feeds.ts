/**
 * Streams change feeds and live queries to authorized callers as server-sent events.
 *
 * @module
 */
import { type Cursor, formatCursor, parseCursor } from "../../codec/cursor.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { HostAccess, MemberAccess, RpcGroup } from "../../host/access.ts";
import type { FeedEntry } from "../../host/feed/feed.ts";
import { readQuery } from "../../http/query.ts";
import { unlessAborted } from "../../util/aborts.ts";
import { joinBytes } from "../../util/bytes.ts";
import { addCount } from "../../util/maps.ts";
import { noop } from "../../util/tasks.ts";
import { sleep, within } from "../../util/timers.ts";
import { describeError, EVENT_HEADERS, invalid } from "./bodies.ts";
import { toRemoteError } from "./calls.ts";
import { CHUNK_BYTES, EventCache, formatEvent } from "./event_cache.ts";
import { PING_MS } from "../protocol.ts";

type FeedWriter = Pick<
  WritableStreamDefaultWriter<Uint8Array>,
  "close" | "closed" | "write"
>;

/** A `TransformStream`, or a simulated one whose timing is the same on all runtimes. */
export interface FeedPipe {
  readonly readable: ReadableStream<Uint8Array>;
  readonly writable: { getWriter(): FeedWriter };
}

/** The public API of a member, together with its internals. */
export interface FeedMember extends MemberAccess {
  readonly group: RpcGroup;
}

/** Writes whole events in chunks that may end anywhere, and waits for the reader. */
export type WriteEvents = (
  chunks: Iterable<Uint8Array> | AsyncIterable<Uint8Array>,
) => Promise<void>;

/** The events of a stream, apart from its pings. */
export interface StreamContent {
  /** How many readers the stream counts as, toward `MAX_READERS`. */
  readonly weight: number;
  /**
   * True if the member is known to be current, so a ping needs no read barrier.
   */
  isCurrent(): boolean;
  /** Runs until the signal aborts. A `RaftError` is passed on to the reader. */
  send(write: WriteEvents, signal: AbortSignal): Promise<void>;
}

/** A stream ends after this time, so its reader must show current credentials. */
const FEED_MS = 60_000;
export const MAX_READERS = 4_096;
/**
 * The minimum interval between a host's writes to caught-up readers. Pausing
 * batches their events, and each write to a socket has a fixed cost that equals
 * hundreds of events.
 */
const WRITE_MS = 0.1;
/** A shorter pause is not worth a timer. */
const MIN_PAUSE_MS = 5;

const utf8 = new TextEncoder();

/**
 * The streams of all apps and groups of a host. Their memory is the shared cache,
 * plus the chunks that are being written to at most `MAX_READERS` sockets.
 */
export class RemoteFeeds {
  readonly #host: HostAccess;
  readonly #cache = new EventCache();
  readonly #readersByCaller = new Map<string, number>();
  #readerCount = 0;
  /** When the last paused reader continues. */
  #pauseEndsAt = -Infinity;

  constructor(host: HostAccess) {
    this.#host = host;
  }

  /** @throws {RaftError} If the cursor is invalid, or there are too many readers. */
  watch(
    member: FeedMember,
    request: Request,
    caller: string,
    pipe?: FeedPipe,
  ): Response {
    const query = readQuery(request, ["after", "exact"]);
    const isTyped = query.has("exact");
    const after = request.headers.get("last-event-id") ?? query.get("after");
    if (after !== null && parseCursor(after) === undefined) {
      throw invalid("`after` is not the cursor of an event or a query");
    }
    return this.open(member, request, caller, {
      weight: 1,
      isCurrent: () => false,
      send: async (write, signal) => {
        const { feed, runner } = member;
        const cache = this.#cache;
        const id = after ?? formatCursor(runner.historyId, runner.stateIndex);
        await write([
          utf8.encode(formatEvent(`event: start\nid: ${id}`, null)),
        ]);
        const from = { ...parseCursor(id) as Cursor, skipsReplay: false };
        const read = (entry: FeedEntry) => [cache.read(feed, entry, isTyped)];
        const pause = () => this.#pause(signal);
        for await (const page of feed.read(from, signal, { read, pause })) {
          const chunks = coalesce(page);
          const next = () => feed.budget.resume(() => chunks.next());
          await write({ [Symbol.asyncIterator]: () => ({ next }) });
        }
      },
    }, pipe);
  }

  /** @throws {RaftError} If there are too many readers. */
  open(
    member: FeedMember,
    request: Request,
    caller: string,
    content: StreamContent,
    pipe?: FeedPipe,
  ): Response {
    const { weight } = content;
    // A caller may hold at most as many readers as are still free, so that it
    // cannot starve other callers.
    const held = this.#readersByCaller.get(caller) ?? 0;
    if (held + weight > MAX_READERS - this.#readerCount) {
      throw new RaftError("overloaded", "Cannot stream: too many readers");
    }
    const headers = { ...EVENT_HEADERS };
    if (request.method === "HEAD") return new Response(null, { headers });
    let drop = noop;
    const { readable, writable } = pipe ?? new TransformStream({
      start(stream) {
        drop = () => stream.error("The reader of a feed has stalled");
      },
    });
    const writer = writable.getWriter();
    const { clock } = this.#host;
    this.#countReader(caller, weight);
    void this.#stream(member, writer, content)
      .then(() => within(writer.close(), PING_MS, { clock }))
      .catch(drop)
      .finally(() => this.#countReader(caller, -weight));
    return new Response(readable, { headers });
  }

  #countReader(caller: string, change: number): void {
    addCount(this.#readersByCaller, caller, change);
    this.#readerCount += change;
    if (this.#readerCount === 0) this.#cache.clear();
  }

  /** Never rejects. */
  async #stream(
    { feed, group }: FeedMember,
    writer: FeedWriter,
    content: StreamContent,
  ): Promise<void> {
    const { budget } = feed;
    const { clock } = this.#host;
    const ending = new AbortController();
    const { signal } = ending;
    const end = () => ending.abort();
    // A chunk may end in the middle of an event, so no ping or error may be
    // written until the whole page has been.
    let isInPage = false;
    const notify = async (head: string, data: unknown) => {
      if (!isInPage) await writer.write(utf8.encode(formatEvent(head, data)));
    };
    const write: WriteEvents = async (chunks) => {
      isInPage = true;
      for await (const chunk of chunks) {
        signal.throwIfAborted();
        await unlessAborted(writer.write(chunk), signal);
      }
      isInPage = false;
    };
    // Check that the member reaches a quorum. To the reader, a partitioned
    // member would otherwise look like an idle group.
    const confirm = () =>
      content.isCurrent() || group.barrier({ signal, timeoutMs: PING_MS });
    const ping = async () => {
      // An open feed would hold up the shutdown of the HTTP server.
      while (!group.status().draining) {
        await sleep(PING_MS, { clock, signal });
        signal.throwIfAborted();
        await confirm();
        // A stalled reader must not keep this loop from noticing a shutdown.
        notify("event: ping", null).catch(noop);
      }
    };
    const timer = clock.setTimer(end, FEED_MS);
    // Thousands of readers can disconnect at once, as when a proxy restarts.
    writer.closed.catch(() => budget.resume(end));
    try {
      await confirm();
      await Promise.race([content.send(write, signal), ping()]);
    } catch (thrown) {
      const error = toRemoteError(group, thrown);
      if (isRaftError(error)) {
        notify("event: failure", describeError(error)).catch(noop);
      }
    } finally {
      clock.clearTimer(timer);
      await budget.resume(end);
    }
  }

  /**
   * Delays a reader while many readers are active, so that its next write has
   * more events.
   */
  #pause(signal: AbortSignal): Promise<void> | undefined {
    const { clock } = this.#host;
    const now = clock.now();
    this.#pauseEndsAt = Math.max(this.#pauseEndsAt, now) + WRITE_MS;
    const ms = this.#pauseEndsAt - now;
    return ms < MIN_PAUSE_MS ? undefined : sleep(ms, { clock, signal });
  }
}

/** Joins small chunks. Full chunks are not copied, so all readers share them. */
function* coalesce(
  page: readonly Iterable<Uint8Array>[],
): Generator<Uint8Array, undefined> {
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  const take = () => {
    const taken = chunks.splice(0);
    bytes = 0;
    return taken.length === 1 ? taken[0] as Uint8Array : joinBytes(taken);
  };
  for (const entry of page) {
    for (const chunk of entry) {
      if (bytes + chunk.length > CHUNK_BYTES) yield take();
      chunks.push(chunk);
      bytes += chunk.length;
    }
  }
  if (bytes > 0) yield take();
}
