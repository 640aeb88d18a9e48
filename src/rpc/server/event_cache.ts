/**
 * Caches encoded server-sent events for all remote readers of a host.
 *
 * @module
 */
import { toJson, toTypedJson } from "../../codec/json.ts";
import type { FeedEntry } from "../../host/feed/feed.ts";
import { toFeedItems } from "../../host/feed/watch.ts";
import type { LogIndex } from "../../core/types.ts";

/**
 * Size of one write. HTTP servers take a chunk or two in advance, and Bun's
 * copies them, so this is what a stalled reader can pin outside the cache.
 */
export const CHUNK_BYTES: number = 16 << 10;
export const MAX_CACHE_BYTES: number = 32 << 20;
/** Approximate memory of a cached entry without its events. */
const ENTRY_BYTES = 1_024;
/** Events that are encoded in one step. An entry can have a million. */
const PART_EVENTS = 1_024;
const LINES_PER_EVENT = 3;
const NEWLINE = 10;

const utf8 = new TextEncoder();

interface CachedEntry {
  readonly index: LogIndex;
  readonly historyId: string | null;
  /** True if the events keep their `undefined` properties and null prototypes. */
  readonly isTyped: boolean;
  /** The cached entries of the same member, in the same format. */
  readonly siblings: Map<LogIndex, CachedEntry>;
  /** An event is cleared when it has been encoded. */
  readonly events: unknown[];
  /** The chunks of each part that has been encoded. */
  readonly parts: Uint8Array[][];
  bytes: number;
}

export function formatEvent(
  head: string,
  data: unknown,
  isTyped = false,
): string {
  const json = isTyped ? toTypedJson(data) : toJson(data);
  return `${head}\ndata: ${JSON.stringify(json)}\n\n`;
}

/**
 * Decodes and encodes each event only once per format. The least recently used
 * entry is evicted even if a reader has stalled in the middle of it, so readers
 * cannot pin memory.
 */
export class EventCache {
  readonly #plainByFeed = new WeakMap<object, Map<LogIndex, CachedEntry>>();
  readonly #typedByFeed = new WeakMap<object, Map<LogIndex, CachedEntry>>();
  /** All cached entries, the least recently used first. */
  readonly #entries = new Set<CachedEntry>();
  #bytes = 0;

  /**
   * Returns the chunks of an entry's unread events, which may end within an
   * event. The iteration throws if the entry is evicted before it ends.
   */
  read(
    feed: object,
    source: FeedEntry,
    isTyped: boolean,
  ): Iterable<Uint8Array> {
    const { historyId, index, size, skipped } = source;
    const byFeed = isTyped ? this.#typedByFeed : this.#plainByFeed;
    const siblings = byFeed.get(feed) ?? new Map<LogIndex, CachedEntry>();
    let entry = siblings.get(index);
    if (entry === undefined) {
      const events = [...source.decode()];
      const place = { index, historyId, isTyped, siblings };
      entry = { ...place, events, parts: [], bytes: 0 };
      byFeed.set(feed, siblings.set(index, entry));
      this.#grow(entry, ENTRY_BYTES + (events.length > PART_EVENTS ? size : 0));
    }
    return this.#chunks(entry, skipped, entry.events.length);
  }

  clear(): void {
    for (const entry of this.#entries) this.#evict(entry);
  }

  *#chunks(entry: CachedEntry, from: number, to: number): Iterable<Uint8Array> {
    let lines = from % PART_EVENTS * LINES_PER_EVENT;
    for (let at = from - from % PART_EVENTS; at < to; at += PART_EVENTS) {
      this.#touch(entry);
      const part = entry.parts[at / PART_EVENTS] ??= this.#encode(entry, at);
      // Read the length first: an eviction empties the array, and the loop
      // would then end as if all chunks had been sent.
      const { length } = part;
      for (let next = 0; next < length; next++) {
        if (next > 0) this.#touch(entry);
        const chunk = part[next] as Uint8Array;
        let start = 0;
        while (lines > 0 && start < chunk.length) {
          const found = chunk.indexOf(NEWLINE, start);
          if (found >= 0) lines--;
          start = found >= 0 ? found + 1 : chunk.length;
        }
        if (start === 0) yield chunk;
        else if (start < chunk.length) yield chunk.subarray(start);
      }
    }
  }

  #encode(entry: CachedEntry, start: number): Uint8Array[] {
    const { events, historyId, index, isTyped } = entry;
    const end = start + PART_EVENTS;
    const texts = toFeedItems(historyId, index, events, start, end)
      .map(({ cursor, event }) => formatEvent(`id: ${cursor}`, event, isTyped));
    const bytes = utf8.encode(texts.join(""));
    events.fill(undefined, start, end);
    this.#grow(entry, bytes.length);
    // Copy the chunks, because a view in a socket's queue would pin the whole
    // buffer.
    return Array.from(
      { length: Math.ceil(bytes.length / CHUNK_BYTES) },
      (_, at) => bytes.slice(at * CHUNK_BYTES, (at + 1) * CHUNK_BYTES),
    );
  }

  #touch(entry: CachedEntry): void {
    if (!this.#entries.delete(entry)) {
      throw new Error("Cannot continue a feed: its reader has stalled");
    }
    this.#entries.add(entry);
  }

  /**
   * Counts more bytes for an entry. Only other entries are evicted, so even an
   * entry that is larger than the cache can be sent.
   */
  #grow(entry: CachedEntry, bytes: number): void {
    entry.bytes += bytes;
    this.#bytes += bytes;
    for (const oldest of this.#entries.add(entry)) {
      if (this.#bytes <= MAX_CACHE_BYTES || oldest === entry) return;
      this.#evict(oldest);
    }
  }

  /** Also frees the content, since stalled readers still refer to the entry. */
  #evict(entry: CachedEntry): void {
    this.#entries.delete(entry);
    entry.siblings.delete(entry.index);
    this.#bytes -= entry.bytes;
    entry.parts.forEach((part) => part.length = 0);
    entry.events.length = 0;
  }
}
