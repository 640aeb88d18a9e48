/**
 * The change feed of one member.
 *
 * @module
 */
import { deepCopy } from "../../codec/deep_copy.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { ReaderBudget } from "../../contracts/machine_internals.ts";
import type { EntryId, LogIndex } from "../../core/types.ts";
import { fenceError } from "../../rsm/control_entries.ts";
import type { EventEntry, FeedObserver } from "../../rsm/outcomes.ts";
import { outdatedError } from "../../rsm/versions.ts";
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";
import { copyBytes } from "../../util/bytes.ts";
import { noop } from "../../util/tasks.ts";
import type { MemberContext } from "../context/context.ts";
import type { FeedItem } from "../options.ts";
import type { Share } from "../limits/shared_limits.ts";
import { EntryRing } from "./entry_ring.ts";
import { type FeedPosition, toFeedItems } from "./watch.ts";

const RESYNC =
  "Query the current state together with its cursor, and watch after that cursor";

/**
 * Size of the log entries in a page, unless it has only one. Larger pages would
 * save little time, and each reader holds one in memory.
 */
const PAGE_BYTES = 16 << 10;
/** A burst that has reached this size no longer grows for delayed readers. */
const MAX_BURST_BYTES = 16 << 20;

/** An entry with events, as a reader finds it in the history. */
export interface FeedEntry {
  readonly historyId: string | null;
  readonly index: LogIndex;
  /** In bytes. */
  readonly size: number;
  /** Number of this entry's events that the reader has already received. */
  readonly skipped: number;
  /** Returns new copies of all its events. Valid only during `read`. */
  readonly decode: () => readonly unknown[];
}

/** How a reader wants its events. */
interface FeedFormat<T> {
  read(entry: FeedEntry): readonly T[];
  /** Called when the reader has caught up. Its next page waits for the result. */
  pause?(): Promise<void> | undefined;
}

/** The subset of `StateChecks` that the feed uses. */
interface StateHealth {
  readonly hasDiverged: boolean;
  assertConfirmed(): void;
}

/** One iteration of a watch. It has no queue, but reads from the history. */
interface Reader {
  /** The reader has received all events up to this index. */
  index: LogIndex;
  readonly from: FeedPosition;
  /** Ends the reader's wait for further events. */
  wake: () => void;
}

interface Amount {
  /** Number of events. */
  count: number;
  bytes: number;
}

/**
 * The history of the applied entries that have events, and its readers.
 *
 * No reader can run while a turn applies entries or while the member delays it,
 * so the entries of that time could push unread events out of the history. For
 * as long as a reader needs them, the history may therefore exceed its limits by
 * one such *burst*.
 */
export class Feed implements FeedObserver {
  /** The host's budget, wrapped to track delayed readers. */
  readonly budget: ReaderBudget;
  readonly #context: MemberContext;
  readonly #checks: StateHealth;
  readonly #share: Share;
  #history: EntryRing;
  readonly #readers = new Set<Reader>();
  /** Readers that want to continue, but have to wait for their turn. */
  #delayedCount = 0;
  /** True if there is anything new to wake the readers for. */
  #hasNews = false;
  #isTrimDue = false;
  /** The events of the large entry that a local reader has decoded last. */
  #decoded: { readonly index: LogIndex; readonly events: unknown } | undefined;
  /** The last entry that the log had when this member started. */
  readonly #lastStored: EntryId;
  /** Index of the last entry replayed from the stored log. */
  #replayedIndex: LogIndex = 0;
  /** Index of the newest event that is missing from the history. */
  #droppedIndex: LogIndex;
  /** The entries that were added since readers could last run. */
  #burst: Amount = { count: 0, bytes: 0 };
  /** True until the microtasks after the latest entry, in which readers run. */
  #isApplying = false;
  /** The largest burst since the history was last within its limits. */
  readonly #excess: Amount = { count: 0, bytes: 0 };

  constructor(context: MemberContext, checks: StateHealth) {
    const { core, runner, settings } = context;
    this.#context = context;
    this.#checks = checks;
    const { budget } = context.engine;
    this.budget = {
      get hasTime() {
        return budget.hasTime;
      },
      resume: (work, weight) => this.#delay(budget.resume(work, weight)),
    };
    this.#history = new EntryRing(settings.maxFeedBytes);
    const index = core.lastIndex;
    this.#lastStored = { index, term: core.termAt(index) ?? 0 };
    this.#droppedIndex = runner.eventIndex;
    this.#share = context.share("feeds", {
      // The buffer may be twice as large as the history.
      ownLimit: 2 * settings.maxFeedBytes,
      measure: () => this.#history.capacity,
      shrink: (bytes, isForced) =>
        this.#shrink(bytes, isForced ? Infinity : this.#readIndex),
    });
  }

  /** True while a reader waits for its turn. */
  get isDelaying(): boolean {
    return this.#delayedCount > 0;
  }

  /** See `FeedSource`. */
  open(after: FeedPosition | undefined): Promise<FeedPosition> {
    const { isStopped, runner: { stateIndex: index } } = this.#context;
    if (isStopped) return Promise.reject(this.#context.stopError());
    return Promise.resolve(
      after ?? { historyId: null, index, eventCount: 0, skipsReplay: true },
    );
  }

  /** See `FeedSource`. Each reader gets its own events, so it may change them. */
  pages(
    from: FeedPosition,
    signal: AbortSignal,
  ): AsyncGenerator<FeedItem<unknown>[], void, undefined> {
    return this.read(from, signal, {
      read: (entry) =>
        toFeedItems(
          entry.historyId,
          entry.index,
          this.#copyEvents(entry),
          entry.skipped,
        ),
    });
  }

  /** Like {@linkcode pages}, but converts the entries with `format`. */
  async *read<T>(
    from: FeedPosition,
    signal: AbortSignal,
    format: FeedFormat<T>,
  ): AsyncGenerator<T[], void, undefined> {
    const reader: Reader = { index: from.index, from, wake: noop };
    const leave = () => {
      removeOnAbort(signal, leave);
      this.#readers.delete(reader);
      if (this.#readers.size === 0) this.#decoded = undefined;
      this.#trimSoon();
      reader.wake();
    };
    const take = () => {
      const items: T[] = [];
      const hasMore = !signal.aborted && this.#fill(items, reader, format);
      // Start waiting now, to notice changes during the `yield`.
      const woken = hasMore
        ? undefined
        : new Promise<void>((resolve) => reader.wake = resolve);
      return { items, woken };
    };
    this.#readers.add(reader);
    addOnAbort(signal, leave);
    try {
      while (!signal.aborted) {
        const { items, woken } = await this.budget.resume(take);
        if (items.length > 0) yield items;
        if (woken === undefined || signal.aborted) continue;
        this.#trimSoon();
        const pause = items.length > 0 ? format.pause?.() : undefined;
        if (pause !== undefined) await this.#delay(pause);
        await woken;
      }
    } finally {
      leave();
    }
  }

  applied(entries: readonly EventEntry[]): void {
    if (this.#context.isStopped) return;
    this.#hasNews ||= entries.length > 0;
    const stored = this.#lastStored;
    for (const { index, term } of entries) {
      // A later leader may have replaced the end of the stored log.
      if (index > stored.index || term > stored.term) break;
      this.#replayedIndex = index;
    }
    const readIndex = this.#readIndex;
    for (const { data, eventCount, index } of entries) {
      const isNeeded = index > readIndex;
      if (isNeeded) this.#countInBurst(eventCount, data.length);
      const fits = this.#makeRoom(eventCount, data.length, readIndex);
      if (fits || isNeeded) this.#history.push(index, data, eventCount);
      else this.#droppedIndex = index;
    }
    this.#trim(readIndex);
  }

  skipped(index: LogIndex): void {
    this.#history = new EntryRing(this.#context.settings.maxFeedBytes);
    this.#droppedIndex = index;
    this.#hasNews = true;
  }

  /** Returns true if {@linkcode drop} would remove unread events. */
  hasUnread(index: LogIndex): boolean {
    return (this.#history.after(this.#readIndex)?.index ?? Infinity) <= index;
  }

  /** Removes the events up to `index`, even if a reader still needs them. */
  drop(index: LogIndex): void {
    this.#decoded = undefined;
    const history = this.#history;
    while (history.oldest !== undefined && history.oldest <= index) {
      this.#droppedIndex = history.oldest;
      history.shift();
    }
    this.#trim(this.#readIndex);
  }

  /** Wakes blocked readers, if anything has happened that concerns them. */
  wake(): void {
    if (this.#readers.size === 0) return;
    this.#hasNews ||= this.#context.runner.fence === "move";
    if (!this.#hasNews && this.#findReadError() === undefined) return;
    this.#hasNews = false;
    for (const reader of this.#readers) reader.wake();
  }

  /** Frees the history. The readers get the member's stop error. */
  stop(): void {
    this.#history = new EntryRing(0);
    this.#hasNews = true;
    this.wake();
  }

  /**
   * Adds the next items of a reader to a page, and moves it past them. Returns
   * true if further entries did not fit.
   *
   * @throws {RaftError} If the reader cannot continue.
   */
  #fill<T>(page: T[], reader: Reader, format: FeedFormat<T>): boolean {
    if (this.#context.isStopped) throw this.#context.stopError();
    // The member stops soon, and the reader then learns why.
    if (this.#checks.hasDiverged) return false;
    this.#checks.assertConfirmed();
    const error = this.#findReadError();
    if (error !== undefined) throw error;
    const { from } = reader;
    // An entry without events may settle the history, or begin a new one.
    this.#hasNews ||= this.#context.historyId === null;
    if (!this.#sharesHistory(from)) return false;
    this.#assertRetained(reader);
    const { historyId } = this.#context.runner;
    for (let bytes = 0;;) {
      const entry = this.#history.after(this.#position(reader));
      if (entry === undefined) {
        const { fence, pending } = this.#context.runner;
        if (fence !== "move" || pending !== undefined) return false;
        // The reader gets all events before it learns that no more will come.
        if (bytes > 0) return true;
        throw fenceError(fence, "watch");
      }
      const { index, size } = entry;
      if (bytes > 0 && bytes + size > PAGE_BYTES) return true;
      const skipped = index === from.index + 1 ? from.eventCount : 0;
      const decode = () => this.#eventsIn(entry.copy(), index);
      const items = format.read({ historyId, index, size, skipped, decode });
      for (const item of items) page.push(item);
      reader.index = index;
      bytes += size;
    }
  }

  /** Unlike decoding again, copying lets all readers share the strings. */
  #copyEvents({ decode, index, size }: FeedEntry): readonly unknown[] {
    // Only the events of a defined machine are known to be plain data.
    const isPlain = this.#context.runner.internals.defined !== undefined;
    if (!isPlain || size <= PAGE_BYTES) return decode();
    if (this.#decoded?.index !== index) {
      this.#decoded = { index, events: decode() };
    }
    return deepCopy(this.#decoded.events, copyBytes) as unknown[];
  }

  #eventsIn(data: Uint8Array, index: LogIndex): readonly unknown[] {
    try {
      return this.#context.runner.eventsIn(data, index);
    } catch (error) {
      this.#context.inTurn(() => this.#context.fail(error));
      throw error;
    }
  }

  #findReadError(): RaftError | undefined {
    const { core: { leader }, id, runner } = this.#context;
    if (this.#context.isWitness) {
      return new RaftError(
        "noState",
        `Cannot watch: member ${id} is a witness and keeps no data`,
        { leader },
      );
    }
    return outdatedError("watch", runner.versions, { leader });
  }

  /**
   * Returns false if this member may not have reached the position's history
   * yet.
   *
   * @throws {RaftError} `compacted` if the group has a different history.
   */
  #sharesHistory({ historyId, index, skipsReplay }: FeedPosition): boolean {
    // Every history begins with the empty log.
    const isShared = historyId === null
      ? skipsReplay || index === 0
      : historyId === this.#context.runner.historyId;
    if (isShared) return true;
    const current = this.#context.historyId;
    if (current === null) return false;
    throw new RaftError(
      "compacted",
      `Cannot watch: the cursor is from history ${
        historyId ?? "unknown"
      }, expected ${current}. It may predate a restore or belong to another group. ${RESYNC}`,
    );
  }

  #assertRetained(reader: Reader): void {
    const { id } = this.#context;
    const index = this.#position(reader);
    if (index >= this.#droppedIndex) return;
    throw new RaftError(
      "compacted",
      `Cannot watch after index ${index}: member ${id} keeps only the events after index ${this.#droppedIndex}. ${RESYNC}`,
      { index: this.#droppedIndex },
    );
  }

  /** Returns the index after which a reader needs events. */
  #position({ from, index }: Reader): LogIndex {
    return from.skipsReplay ? Math.max(index, this.#replayedIndex) : index;
  }

  /** The position of the slowest reader that is still within the history. */
  get #readIndex(): LogIndex {
    let lowest = Infinity;
    for (const reader of this.#readers) {
      const index = this.#position(reader);
      if (index >= this.#droppedIndex && index < lowest) lowest = index;
    }
    return lowest;
  }

  async #delay<T>(turn: Promise<T>): Promise<T> {
    this.#delayedCount++;
    try {
      return await turn;
    } finally {
      this.#delayedCount--;
    }
  }

  #countInBurst(count: number, bytes: number): void {
    if (!this.#isApplying) {
      if (!this.isDelaying || this.#burst.bytes >= MAX_BURST_BYTES) {
        this.#burst = { count: 0, bytes: 0 };
      }
      this.#isApplying = true;
      Promise.resolve().then(() => this.#isApplying = false);
    }
    this.#burst.count += count;
    this.#burst.bytes += bytes;
    this.#excess.count = Math.max(this.#excess.count, this.#burst.count);
    this.#excess.bytes = Math.max(this.#excess.bytes, this.#burst.bytes);
  }

  /**
   * An idle group applies no entry that would trim the history. Trimming looks at
   * all readers, so those that catch up or leave together share one pass.
   */
  #trimSoon(): void {
    if (this.#isTrimDue || !this.#isOverLimits(0, 0)) return;
    this.#isTrimDue = true;
    Promise.resolve().then(() => {
      this.#isTrimDue = false;
      this.#trim(this.#readIndex);
      this.#share.update();
    });
  }

  #trim(readIndex: LogIndex): void {
    if (!this.#makeRoom(0, 0, readIndex)) return;
    this.#excess.count = this.#excess.bytes = 0;
    this.#history.shrink();
  }

  /** Evicts entries up to `through`, to make room for the host's other groups. */
  #shrink(maxBytes: number, through: LogIndex): void {
    const history = this.#history;
    // The next entry doubles the buffer.
    while (history.bytes > maxBytes / 2) {
      const { oldest } = history;
      if (oldest === undefined || oldest > through) break;
      history.shift();
      this.#droppedIndex = oldest;
    }
    history.shrinkToFit();
    this.#decoded = undefined;
  }

  /** Evicts old entries for new ones. Returns true if the new ones now fit. */
  #makeRoom(count: number, bytes: number, readIndex: LogIndex): boolean {
    const excess = this.#excess;
    while (this.#isOverLimits(count, bytes)) {
      const { oldest } = this.#history;
      const isSpared = oldest === undefined || oldest > readIndex &&
          !this.#isOverLimits(count - excess.count, bytes - excess.bytes);
      if (isSpared) return false;
      this.#history.shift();
      this.#droppedIndex = oldest;
    }
    return true;
  }

  /** True if the history would exceed a limit with these additional events. */
  #isOverLimits(count: number, bytes: number): boolean {
    const { maxFeedBytes, maxFeedEvents } = this.#context.settings;
    return this.#history.eventCount + count > maxFeedEvents ||
      this.#history.bytes + bytes > maxFeedBytes;
  }
}
