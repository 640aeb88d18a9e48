/**
 * The `Watch` service.
 *
 * @module
 */
import {
  keyToBytes,
  type KvChange,
  type KvRange,
  type KvRevision,
  type KvWatcher,
} from "@balsa/raft/machines/kv";
import {
  contains,
  RangeIndex,
  type SortRange,
  toSortKey,
  toSortRange,
} from "../internal.ts";
import { etcdError } from "./errors.ts";
import { parseRange } from "./keys.ts";
import { compactedAt } from "./kv.ts";
import type { Message, Reply } from "./messages.ts";
import {
  type Client,
  type Receiver,
  stream,
  type StreamMethod,
  Turns,
} from "./service.ts";
import { type EtcdStore, keyValue } from "./store.ts";

/** Smallest lag, in revisions, that triggers an early progress notification. */
const MIN_PROGRESS_REVISIONS = 100;
/** Revisions between two searches for watches that need such a notification. */
const PROGRESS_CHECK_REVISIONS = 20;
/** Approximate size of a batch of events. */
const BATCH_BYTES = 1024 * 1024;
/** Maximum size of a stream's unsent events. */
const MAX_PENDING_BYTES = 8 * BATCH_BYTES;
/** Approximate size of an event without its keys and values. */
const EVENT_BYTES = 48;
/** Approximate memory that a watch needs without its keys and events. */
const WATCH_BYTES = 1_024;
/** Maximum memory for the watches of all clients. */
const MAX_WATCH_BYTES = 256 * 1024 * 1024;
/** Changes to match against watches per turn: a few milliseconds of work. */
const CHECKS_PER_TURN = 50_000;
/** The ID in responses that belong to no watch. */
const NO_WATCH = -1;
const ZERO = new Uint8Array(1);

type WatchResponse = Reply<"WatchResponse">;
type WatchId = Message<"WatchCancelRequest">["watchId"];
type Event = Reply<"Event">;

/** The next changes, up to a size limit. */
interface Batch {
  readonly revisions: readonly KvRevision[];
  /** The batch contains all changes up to this revision. */
  readonly through: number;
}

/**
 * A change with its precomputed sort key, for matching against watch ranges.
 */
type SortedChange = readonly [sortKey: string, change: KvChange];

interface Watch {
  readonly id: WatchId;
  /** Approximate memory that the watch needs without its events. */
  readonly size: number;
  readonly range: SortRange;
  /** The first revision that the client wants. */
  readonly from: number;
  /**
   * The watch gets no progress notification before this revision. Some clients
   * resume from a notification's revision, and would get unwanted events.
   */
  readonly progressFrom: number;
  /** Types of changes that the client does not want. */
  readonly excluded: ReadonlySet<KvChange["type"]>;
  readonly fragment: boolean;
  readonly prevKv: boolean;
  readonly progressNotify: boolean;
  /** True if the watch has sent no events since the last `#notify`. */
  isSilent: boolean;
  /** The client would resume the watch after this revision. */
  sent: number;
  /** Events that were not sent yet, and their approximate size. */
  events: Event[];
  bytes: number;
}

/** The watches of all clients. */
export class Watches implements KvWatcher {
  readonly method: StreamMethod = stream(
    "WatchRequest",
    "WatchResponse",
    (client) => new WatchStream(this, client),
  );
  readonly store: EtcdStore;
  /** Interval between progress notifications for an idle watch. */
  readonly progressMs: number;
  readonly turns: Turns = new Turns(CHECKS_PER_TURN);
  count = 0;
  /** Approximate memory that the watches need without their events. */
  bytes = 0;
  /** Each change up to this revision has woken the streams that watch its key. */
  last = 0;
  /** The stream of each watch. */
  readonly index: RangeIndex<WatchStream> = new RangeIndex();
  readonly #streams = new Set<WatchStream>();
  #following: AbortController | undefined;

  constructor(store: EtcdStore, progressMs: number) {
    this.store = store;
    this.progressMs = progressMs;
  }

  add(stream: WatchStream): void {
    this.#streams.add(stream);
    if (this.#following !== undefined) return;
    this.#following = new AbortController();
    this.last = this.store.machine.revision;
    this.store.machine.watchers.add(this);
    void this.#follow(this.#following.signal);
  }

  delete(stream: WatchStream): void {
    this.#streams.delete(stream);
    this.store.machine.watchers.delete(stream);
    if (this.#streams.size > 0) return;
    this.store.machine.watchers.delete(this);
    this.#following?.abort();
    this.#following = undefined;
  }

  /**
   * Reads the keys of new changes once for all streams. Kubernetes has a stream
   * for each kind of object, so most changes concern only one of many streams.
   */
  async #follow(signal: AbortSignal): Promise<void> {
    const { machine } = this.store;
    let checked = this.last;
    for (;;) {
      await machine.changed(signal);
      if (signal.aborted) return;
      const { revision } = machine;
      for (const stream of this.#findStreams()) stream.wake();
      if (revision - checked >= PROGRESS_CHECK_REVISIONS) {
        checked = revision;
        for (const stream of this.#streams) stream.checkProgress(revision);
      }
      this.last = revision;
    }
  }

  /**
   * Returns the streams that watch a new change. Returns all streams if the
   * changes are unknown, or too many for one turn.
   */
  #findStreams(): ReadonlySet<WatchStream> {
    const revisions = this.store.machine.changesAfter(this.last);
    if (revisions === null) return this.#streams;
    const streams = new Set<WatchStream>();
    let checks = 0;
    for (const { changes } of revisions) {
      for (const change of changes) {
        const found = this.index.find(toSortKey(changedKey(change)));
        checks += 1 + found.length;
        if (checks > CHECKS_PER_TURN) return this.#streams;
        for (const stream of found) streams.add(stream);
      }
    }
    return streams;
  }
}

/**
 * The watches of one client.
 *
 * All watches share one cursor into the machine's history. It advances only as
 * the client reads, which bounds the memory of a slow client. If the cursor
 * falls out of the history, the watches are cancelled as compacted. While a
 * stream has no task, `Watches.last` stands in for its cursor.
 */
class WatchStream implements Receiver<Message<"WatchRequest">>, KvWatcher {
  readonly #all: Watches;
  readonly #store: EtcdStore;
  readonly #client: Client<WatchResponse>;
  readonly #turns: Turns;
  readonly #watches = new Map<WatchId, Watch>();
  readonly #index = new RangeIndex<Watch>();
  /** The functions that remove each watch from the two indexes. */
  readonly #removers = new Map<WatchId, readonly (() => void)[]>();
  /** Approximate size of the events of all watches. */
  #pendingBytes = 0;
  #nextId = 0;
  /** The stream has read all changes up to this revision. */
  last: number;
  /** All watches have sent their events up to this revision. */
  #flushed = 0;
  /** Tail of the queue that serializes requests and events. */
  #turn: Promise<void> = Promise.resolve();
  /** Number of running and queued tasks. */
  #queued = 0;
  /** True if a task to send the latest changes is already queued. */
  #isWoken = false;
  #hasMoreRequests = true;
  #isClosed = false;
  readonly #timer: ReturnType<typeof setInterval>;

  constructor(all: Watches, client: Client<WatchResponse>) {
    const { progressMs, store, turns } = all;
    this.#all = all;
    this.#store = store;
    this.#client = client;
    this.#turns = turns;
    this.last = store.machine.revision;
    all.add(this);
    this.#timer = setInterval(
      () => void this.#next(() => this.#notify()),
      progressMs,
    );
  }

  /** Sends the latest changes soon. */
  wake(): void {
    if (this.#isWoken || this.#isClosed) return;
    this.#isWoken = true;
    void this.#next(() => {
      this.#isWoken = false;
      return this.#sendChanges();
    });
  }

  /** Wakes the stream if a watch needs a progress notification at `revision`. */
  checkProgress(revision: number): void {
    for (const watch of this.#watches.values()) {
      if (this.#needsProgress(watch, revision)) return this.wake();
    }
  }

  receive(request: Message<"WatchRequest">): Promise<void> {
    const { cancelRequest, createRequest, progressRequest } = request;
    return this.#next(async () => {
      await this.#store.prepare();
      // Flush first, because the revision in a response implies that all
      // earlier events were sent.
      await this.#sendChanges();
      if (createRequest !== undefined) await this.#create(createRequest);
      else if (cancelRequest !== undefined) {
        const { watchId } = cancelRequest;
        if (this.#remove(watchId)) {
          await this.#send({ watchId, canceled: true });
        }
      } else if (progressRequest !== undefined && this.#canReportProgress()) {
        await this.#send({ watchId: NO_WATCH });
      }
    });
  }

  #canReportProgress(): boolean {
    const watches = [...this.#watches.values()];
    return watches.length > 0 &&
      watches.every((watch) => this.last >= watch.progressFrom);
  }

  requestsEnded(): void {
    // Watches outlive a half-close, which the JSON gateway relies on.
    this.#hasMoreRequests = false;
    void this.#next(() => Promise.resolve());
  }

  /**
   * Sends a progress notification to each watch that is behind its stream.
   * Otherwise, the client would resume an idle watch from its last event, which
   * may have been compacted.
   */
  interrupt(): void {
    this.#skipIdle();
    for (const { id: watchId, sent } of this.#watches.values()) {
      if (sent < this.#flushed) void this.#send({ watchId }, this.#flushed);
    }
  }

  close(): void {
    clearInterval(this.#timer);
    this.#all.delete(this);
    this.#isClosed = true;
    for (const id of this.#watches.keys()) this.#remove(id);
  }

  #insert(watch: Watch): void {
    if (this.#isClosed) return;
    this.#watches.set(watch.id, watch);
    this.#removers.set(watch.id, [
      this.#index.add(watch.range, watch),
      this.#all.index.add(watch.range, this),
    ]);
    this.#all.count += 1;
    this.#all.bytes += watch.size;
  }

  /** Returns false if the stream has no such watch. */
  #remove(id: WatchId): boolean {
    const watch = this.#watches.get(id);
    if (watch === undefined) return false;
    for (const remove of this.#removers.get(id) ?? []) remove();
    this.#removers.delete(id);
    this.#all.count -= 1;
    this.#all.bytes -= watch.size;
    return this.#watches.delete(id);
  }

  /**
   * Runs `work` after all earlier work. Ends the stream after an error, or if
   * it has no watches and cannot get new ones.
   */
  #next(work: () => Promise<void>): Promise<void> {
    const { watchers } = this.#store.machine;
    this.#skipIdle();
    this.#queued += 1;
    watchers.add(this);
    this.#turn = this.#turn.then(async () => {
      if (this.#isClosed) return;
      await work();
      if (!this.#hasMoreRequests && this.#watches.size === 0) {
        this.#client.end();
      }
    }).catch((error) => this.#client.end(error))
      .finally(() => {
        // A watch that this task has added may have missed its wake-up.
        if (this.#queued === 1 && this.last < this.#all.last) this.wake();
        if (--this.#queued === 0) watchers.delete(this);
      });
    return this.#turn;
  }

  /** Moves an idle stream past the changes that have not woken it. */
  #skipIdle(): void {
    if (this.#queued > 0 || this.last >= this.#all.last) return;
    this.last = this.#flushed = this.#all.last;
  }

  async #create(request: Message<"WatchCreateRequest">): Promise<void> {
    const { filters, key, rangeEnd, startRevision, watchId } = request;
    const range = parseRange(key.length === 0 ? ZERO : key, rangeEnd);
    const reason = startRevision < 0
      ? etcdError("compacted").message
      : this.#watches.has(watchId) && watchId !== 0
      ? "mvcc: duplicate watch ID provided on the WatchStream"
      : isEmpty(range)
      ? "mvcc: watcher range is empty"
      : this.#all.bytes >= MAX_WATCH_BYTES
      ? `too many watches: the member has ${this.#all.count}`
      : undefined;
    if (reason !== undefined) {
      return await this.#send({
        watchId: NO_WATCH,
        created: true,
        canceled: true,
        cancelReason: reason,
      });
    }
    while (watchId === 0 && this.#watches.has(this.#nextId)) this.#nextId += 1;
    const id = watchId === 0 ? this.#nextId++ : watchId;
    let from = startRevision;
    if (startRevision === 0) {
      // The client wants only new changes, so first apply all committed writes.
      // That fails without a quorum, but then nothing new can be committed
      // either.
      await this.#store.catchUp().catch(() => {});
      from = Math.max(this.last, this.#store.machine.revision) + 1;
    }
    const now = startRevision > 0 ? this.last : from - 1;
    await this.#send({ watchId: id, created: true }, now);
    // Copy the fields, because keeping the request could pin a large buffer.
    const { fragment, prevKv, progressNotify } = request;
    const watch: Watch = {
      id,
      size: WATCH_BYTES + 2 * (key.length + rangeEnd.length),
      range: toSortRange(range),
      from,
      progressFrom: startRevision || now,
      excluded: new Set(
        filters.map((filter) => filter === "NOPUT" ? "put" : "delete"),
      ),
      fragment,
      prevKv,
      progressNotify,
      isSilent: true,
      sent: from - 1,
      events: [],
      bytes: 0,
    };
    if (await this.#sendHistory(watch, range)) this.#insert(watch);
    else await this.#sendCompacted(watch);
  }

  /**
   * Replays the history for a new watch, up to the stream's cursor. Returns
   * false if it has been compacted.
   */
  async #sendHistory(watch: Watch, range: KvRange): Promise<boolean> {
    if (watch.from > this.last) return true;
    const filter = { range, previous: watch.prevKv };
    const { machine } = this.#store;
    // Fix the starting point before the first `await`. If it is compacted
    // meanwhile, the watch must fail rather than skip ahead.
    let last = watch.from - 1;
    await this.#turns.take(this.last - watch.from);
    while (last < this.last) {
      const revisions = machine.changesAfter(last, filter);
      if (revisions === null) return false;
      const batch = takeBatch(revisions, machine.revision);
      for (const { changes, revision } of batch.revisions) {
        if (revision > this.last) break;
        await this.#add(watch, withSortKeys(changes), revision);
      }
      last = Math.min(batch.through, this.last);
      await this.#flush(watch, last);
    }
    return true;
  }

  /** Sends all changes that the machine has applied before this call. */
  async #sendChanges(): Promise<void> {
    const { revision: now } = this.#store.machine;
    while (this.last < now) {
      const batch = this.#nextBatch();
      if (batch === null) {
        await this.#endCompacted();
        continue;
      }
      this.last = batch.through;
      const changed = new Set<Watch>();
      for (const { changes, revision } of batch.revisions) {
        const sorted = withSortKeys(changes);
        for (const watch of await this.#findWatches(sorted)) {
          changed.add(watch);
          if (revision >= watch.from) await this.#add(watch, sorted, revision);
        }
      }
      for (const watch of changed) await this.#flush(watch);
      this.#flushed = batch.through;
      for (const watch of this.#watches.values()) {
        if (this.#needsProgress(watch)) await this.#sendProgress(watch);
      }
    }
  }

  async #findWatches(changes: readonly SortedChange[]): Promise<Set<Watch>> {
    const watches = new Set<Watch>();
    for (const [sortKey] of changes) {
      const found = this.#index.find(sortKey);
      for (const watch of found) watches.add(watch);
      await this.#turns.take(1 + found.length);
      if (watches.size === this.#watches.size) break;
    }
    return watches;
  }

  /** Returns the next changes, or `null` if they are not in the history. */
  #nextBatch(): Batch | null {
    const { machine } = this.#store;
    const watches = [...this.#watches.values()];
    const previous = watches.some(({ prevKv }) => prevKv);
    const revisions = watches.length === 0
      ? []
      : machine.changesAfter(this.last, { previous });
    return revisions && takeBatch(revisions, machine.revision);
  }

  /**
   * Ends the watches that need changes which the history no longer contains.
   */
  async #endCompacted(): Promise<void> {
    const oldest = this.#store.machine.oldestRevision;
    for (const watch of [...this.#watches.values()]) {
      if (watch.from > oldest) continue;
      this.#remove(watch.id);
      await this.#sendCompacted(watch);
    }
    this.last = oldest;
  }

  /** Adds the changes of one revision to the events of a watch. */
  async #add(
    watch: Watch,
    changes: readonly SortedChange[],
    revision: number,
  ): Promise<void> {
    const { bytes: before, excluded, prevKv, range } = watch;
    await this.#turns.take(changes.length);
    for (const [sortKey, change] of changes) {
      const { previous, type } = change;
      if (!contains(range, sortKey) || excluded.has(type)) continue;
      const key = changedKey(change);
      const kv = type === "put"
        ? keyValue(change.item)
        : { key: keyToBytes(key), modRevision: revision };
      const old = prevKv && previous !== undefined
        ? keyValue(previous)
        : undefined;
      watch.events.push({
        type: type === "put" ? "PUT" : "DELETE",
        kv,
        prevKv: old,
      });
      watch.bytes += EVENT_BYTES + 2 * key.length +
        (kv.value?.length ?? 0) + (old?.value?.length ?? 0);
    }
    this.#pendingBytes += watch.bytes - before;
    if (
      watch.bytes >= BATCH_BYTES || this.#pendingBytes >= MAX_PENDING_BYTES
    ) await this.#flush(watch, revision);
  }

  async #flush(watch: Watch, revision: number = this.last): Promise<void> {
    const { bytes, events, fragment, id: watchId } = watch;
    if (events.length === 0) return;
    watch.events = [];
    watch.bytes = 0;
    this.#pendingBytes -= bytes;
    watch.isSilent = false;
    watch.sent = events.at(-1)?.kv?.modRevision ?? watch.sent;
    // Fragments are split by event count, so one with unusually large events
    // can exceed the limit.
    const fragmentCount = fragment ? Math.ceil(bytes / BATCH_BYTES) : 1;
    const length = Math.ceil(events.length / fragmentCount);
    for (let at = 0; at < events.length; at += length) {
      const isLast = at + length >= events.length;
      const part = events.slice(at, at + length);
      await this.#send({ watchId, events: part, fragment: !isLast }, revision);
    }
  }

  async #sendCompacted({ id }: Watch): Promise<void> {
    const compactRevision = compactedAt(this.#store);
    await this.#send({ watchId: id, canceled: true, compactRevision });
  }

  /**
   * Returns true if a watch would resume from the older half of the history.
   * Writes to other keys could compact that revision before the next periodic
   * notification, and the watch would not survive a failover.
   */
  #needsProgress({ progressNotify, sent }: Watch, last = this.last): boolean {
    if (!progressNotify) return false;
    const half = (last - this.#store.machine.oldestRevision) / 2;
    return last - sent >= Math.max(half, MIN_PROGRESS_REVISIONS);
  }

  /** Sends a progress notification if the watch wants one. */
  async #sendProgress(watch: Watch): Promise<void> {
    if (!watch.progressNotify || this.last < watch.progressFrom) return;
    watch.sent = this.last;
    await this.#send({ watchId: watch.id });
  }

  /** Sends a progress notification for each silent watch that wants one. */
  async #notify(): Promise<void> {
    await this.#sendChanges();
    for (const watch of this.#watches.values()) {
      if (watch.isSilent) await this.#sendProgress(watch);
      watch.isSilent = true;
    }
  }

  async #send(
    response: WatchResponse,
    revision: number = this.last,
  ): Promise<void> {
    const header = this.#store.header(revision);
    await this.#client.send({ header, ...response });
  }
}

/**
 * Takes changes up to a size limit, so that a slow client pins one batch in
 * memory rather than the whole history.
 */
function takeBatch(revisions: Iterable<KvRevision>, now: number): Batch {
  const taken: KvRevision[] = [];
  let bytes = 0;
  for (const next of revisions) {
    taken.push(next);
    for (const change of next.changes) {
      bytes += EVENT_BYTES + changedKey(change).length +
        (change.previous?.value.length ?? 0);
      if (change.type === "put") bytes += change.item.value.length;
    }
    if (bytes >= BATCH_BYTES) {
      return { revisions: taken, through: next.revision };
    }
  }
  return { revisions: taken, through: now };
}

function changedKey(change: KvChange): string {
  return change.type === "put" ? change.item.key : change.key;
}

function withSortKeys(changes: readonly KvChange[]): SortedChange[] {
  return changes.map((change) => [toSortKey(changedKey(change)), change]);
}

function isEmpty(range: KvRange): boolean {
  const { from, to } = toSortRange(range);
  return from >= to;
}
