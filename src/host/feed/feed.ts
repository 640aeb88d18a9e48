/**
 * The change feed of one member.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { EntryId, LogIndex } from "../../core/types.ts";
import type { EventEntry, FeedObserver } from "../../rsm/outcomes.ts";
import { outdatedError } from "../../rsm/versions.ts";
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";
import { noop } from "../../util/tasks.ts";
import type { MemberContext } from "../context/context.ts";
import type { FeedItem } from "../options.ts";
import { EntryRing } from "./entry_ring.ts";
import { type FeedPosition, toFeedItems } from "./watch.ts";

const RESYNC =
  "Query the current state together with its cursor, and watch after that cursor";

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
 * No reader can run while a turn applies entries, so one large entry or one
 * large batch could push unread events out of the history. For as long as a
 * reader needs them, the history may therefore exceed its limits by one such
 * *burst*.
 */
export class Feed implements FeedObserver {
  readonly #context: MemberContext;
  readonly #checks: StateHealth;
  #history: EntryRing;
  readonly #readers = new Set<Reader>();
  /** The last entry that the log had when this member started. */
  readonly #lastStored: EntryId;
  /** Index of the last entry replayed from the stored log. */
  #replayedIndex: LogIndex = 0;
  /** Index of the newest event that is missing from the history. */
  #droppedIndex: LogIndex;
  /** The entries that were added since readers could last run. */
  #burst: Amount | undefined;
  /** The largest burst since the history was last within its limits. */
  readonly #excess: Amount = { count: 0, bytes: 0 };

  constructor(context: MemberContext, checks: StateHealth) {
    const { core, runner, settings } = context;
    this.#context = context;
    this.#checks = checks;
    this.#history = new EntryRing(settings.maxFeedBytes);
    const index = core.lastIndex;
    this.#lastStored = { index, term: core.termAt(index) ?? 0 };
    this.#droppedIndex = runner.eventIndex;
  }

  /** See `FeedSource`. */
  open(after: FeedPosition | undefined): Promise<FeedPosition> {
    const { isStopped, runner: { stateIndex: index } } = this.#context;
    if (isStopped) return Promise.reject(this.#context.stopError());
    return Promise.resolve(
      after ?? { historyId: null, index, eventCount: 0, skipsReplay: true },
    );
  }

  /**
   * See `FeedSource`.
   *
   * @param pageBytes A page ends with the entry that exceeds this size.
   */
  async *pages(
    from: FeedPosition,
    signal: AbortSignal,
    pageBytes = 0,
  ): AsyncGenerator<FeedItem<unknown>[], void, undefined> {
    const reader: Reader = { index: from.index, from, wake: noop };
    const leave = () => {
      removeOnAbort(signal, leave);
      this.#readers.delete(reader);
      this.#trim();
      reader.wake();
    };
    this.#readers.add(reader);
    addOnAbort(signal, leave);
    try {
      while (!signal.aborted) {
        const page = this.#nextPage(reader, pageBytes);
        if (page.length > 0) {
          yield page;
          continue;
        }
        // Trim the history now, since an idle group applies no entry that would
        // trigger it.
        if (this.#isOverLimits(0, 0)) this.#trim();
        await new Promise<void>((resolve) => reader.wake = resolve);
      }
    } finally {
      leave();
    }
  }

  applied(entries: readonly EventEntry[]): void {
    if (this.#context.isStopped) return;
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
  }

  /** Wakes blocked readers. */
  wake(): void {
    for (const reader of this.#readers) reader.wake();
  }

  /** Frees the history. The readers get the member's stop error. */
  stop(): void {
    this.#history = new EntryRing(0);
    this.wake();
  }

  /**
   * Returns the next events of a reader, and moves it past them.
   *
   * @throws {RaftError} If the reader cannot continue.
   */
  #nextPage(reader: Reader, pageBytes: number): FeedItem<unknown>[] {
    if (this.#context.isStopped) throw this.#context.stopError();
    // The member stops soon, and the reader then learns why.
    if (this.#checks.hasDiverged) return [];
    this.#assertReadable();
    const { from } = reader;
    if (!this.#sharesHistory(from)) return [];
    this.#assertRetained(reader);
    const { historyId } = this.#context.runner;
    const page: FeedItem<unknown>[] = [];
    for (let bytes = 0; bytes <= pageBytes || page.length === 0;) {
      const entry = this.#history.after(this.#position(reader));
      if (entry === undefined) break;
      const { data, index } = entry;
      const items = toFeedItems(historyId, index, this.#eventsIn(data, index));
      const skipped = index === from.index + 1 ? from.eventCount : 0;
      for (const item of items.slice(skipped)) page.push(item);
      reader.index = index;
      bytes += data.length;
    }
    return page;
  }

  #eventsIn(data: Uint8Array, index: LogIndex): readonly unknown[] {
    try {
      return this.#context.runner.eventsIn(data, index);
    } catch (error) {
      this.#context.inTurn(() => this.#context.fail(error));
      throw error;
    }
  }

  #assertReadable(): void {
    const { core: { conf, leader }, id, runner } = this.#context;
    this.#checks.assertConfirmed();
    if (runner.lacksCommands || conf.witnesses.includes(id)) {
      throw new RaftError(
        "unsupported",
        `Cannot watch: member ${id} is a witness and keeps no data`,
        { leader },
      );
    }
    const outdated = outdatedError("watch", runner.versions, { leader });
    if (outdated !== undefined) throw outdated;
  }

  /**
   * Returns false if this member may have yet to reach the position's history.
   *
   * @throws {RaftError} `compacted` if the group has another history.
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

  #countInBurst(count: number, bytes: number): void {
    if (this.#burst === undefined) {
      this.#burst = { count: 0, bytes: 0 };
      Promise.resolve().then(() => this.#burst = undefined);
    }
    const [burst, excess] = [this.#burst, this.#excess];
    excess.count = Math.max(excess.count, burst.count += count);
    excess.bytes = Math.max(excess.bytes, burst.bytes += bytes);
  }

  #trim(readIndex: LogIndex = this.#readIndex): void {
    if (!this.#makeRoom(0, 0, readIndex)) return;
    this.#excess.count = this.#excess.bytes = 0;
    this.#history.shrink();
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

  /** True if the history would exceed a limit with these further events. */
  #isOverLimits(count: number, bytes: number): boolean {
    const { maxFeedBytes, maxFeedEvents } = this.#context.settings;
    return this.#history.eventCount + count > maxFeedEvents ||
      this.#history.bytes + bytes > maxFeedBytes;
  }
}
