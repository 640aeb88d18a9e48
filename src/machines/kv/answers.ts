/**
 * Converts the stored data into the items, changes and leases that callers
 * receive. Also implements `KvMachine.watch`.
 *
 * @module
 */
import type { ReaderBudget } from "../../contracts/machine_internals.ts";
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";
import { noop } from "../../util/tasks.ts";
import {
  contains,
  fromSortKey,
  isReserved,
  lockKey,
  prefixRange,
  type SortRange,
  toSortRange,
} from "./key_order.ts";
import type { Lease } from "./leases.ts";
import type { Change } from "./store.ts";
import type { StoredValue } from "../tree/records.ts";
import type {
  KvChange,
  KvItem,
  KvLeaseItem,
  KvRevision,
  KvWatcher,
  KvWatchFilter,
  KvWatchOptions,
} from "./types.ts";
import type { Waiters } from "./waiters.ts";

const LOCKS = prefixRange(lockKey(""));
/** Approximate size of a change without its value. */
const CHANGE_BYTES = 256;
/** A larger revision counts as several readers in the host's budget. */
const ORDINARY_BYTES = 16 << 10;

/**
 * Returns an item with a copy of the value, which the caller may change. With
 * `isShared`, the value is a view of the stored bytes.
 */
export function toItem(
  key: string,
  stored: StoredValue,
  isShared: boolean,
): KvItem {
  const { created, lease, revision, value, version } = stored;
  return {
    key,
    value: isShared ? value : new Uint8Array(value),
    revision,
    created,
    version,
    lease,
  };
}

/** Returns the ranges of the keys that a filter selects. */
function toRanges({ key, locks, prefix, range }: KvWatchFilter): SortRange[] {
  const one = range ?? (key === undefined ? undefined : { key });
  let keys = prefixRange(prefix ?? "");
  if (one !== undefined) {
    const { from, to } = toSortRange(one);
    keys = {
      from: prefix && keys.from > from ? keys.from : from,
      to: prefix && keys.to < to ? keys.to : to,
    };
  }
  return locks === true ? [keys, LOCKS] : [keys];
}

/** Selects changes and groups them by revision. */
export function* toRevisions(
  changes: readonly Change[],
  filter: KvWatchFilter,
  isShared: boolean,
): Generator<KvRevision, void, undefined> {
  const { previous = false } = filter;
  const ranges = toRanges(filter);
  let found: { revision: number; changes: KvChange[] } | undefined;
  for (const change of changes) {
    const { revision, sortKey } = change;
    if (!ranges.some((range) => contains(range, sortKey))) continue;
    const key = fromSortKey(sortKey);
    if (found?.revision !== revision) {
      if (found !== undefined) yield found;
      found = { revision, changes: [] };
    }
    const { after, before } = change;
    const item = !previous || before === undefined
      ? undefined
      : before.revision < revision
      ? toItem(key, before, isShared)
      // This transaction already wrote the key, so reuse that write's
      // `previous`.
      : found.changes.find((one) => one.type === "put" && one.item.key === key)
        ?.previous;
    const old = item === undefined ? {} : { previous: item };
    found.changes.push(
      after === undefined
        ? { type: "delete", key, ...old }
        : { type: "put", item: toItem(key, after, isShared), ...old },
    );
  }
  if (found !== undefined) yield found;
}

/** The parts of a `KvMachine` that a watch uses. */
interface WatchableKv {
  readonly oldestRevision: number;
  readonly revision: number;
  readonly watchers: Set<KvWatcher>;
  changesAfter(
    revision: number,
    filter: KvWatchFilter,
  ): Iterable<KvRevision> | null;
}

/** The private parts of a `KvMachine`, which it may replace during a watch. */
interface WatchedParts {
  budget(): ReaderBudget | undefined;
  content(): {
    readonly store: { readonly revision: number };
    readonly waiters: Waiters;
  };
}

/** See `watch` of `KvMachine`. Ends when the signal aborts. */
export async function* watchMachine(
  machine: WatchableKv,
  { after, signal, ...filter }: KvWatchOptions & {
    readonly after: number;
    readonly signal: AbortSignal;
  },
  { budget, content }: WatchedParts,
): AsyncGenerator<KvRevision | { readonly compacted: number }, void> {
  const ranges = toRanges(filter);
  const watcher = { last: after };
  let [wake, cancel] = [noop, noop];
  const onAbort = () => wake();
  // A watch that has read everything needs no history until one of its keys
  // changes. It then continues with the revision of that change.
  const untilChanged = () =>
    new Promise<void>((resolve) => {
      const { store, waiters } = content();
      wake = resolve;
      machine.watchers.delete(watcher);
      cancel = waiters.onChange(ranges, () => {
        watcher.last = Math.max(watcher.last, store.revision);
        machine.watchers.add(watcher);
        resolve();
      });
    });
  machine.watchers.add(watcher);
  addOnAbort(signal, onAbort);
  try {
    while (!signal.aborted) {
      await budget()?.resume(noop);
      if (signal.aborted) return;
      const revisions = machine.changesAfter(watcher.last, filter);
      if (revisions === null) {
        yield { compacted: machine.oldestRevision };
        return;
      }
      const changed = untilChanged();
      for (const revision of revisions) {
        const weight = revision.changes.reduce(addWeight, 0);
        if (weight > 1 || budget()?.hasTime === false) {
          await budget()?.resume(noop, Math.ceil(weight));
          if (signal.aborted) return;
        }
        yield revision;
        if (signal.aborted) return;
      }
      await changed;
    }
  } finally {
    cancel();
    removeOnAbort(signal, onAbort);
    machine.watchers.delete(watcher);
  }
}

/** Estimates what a change costs a reader, who may encode it for a client. */
function addWeight(sum: number, change: KvChange): number {
  const bytes = change.type === "put" ? change.item.value.length : 0;
  return sum + (CHANGE_BYTES + bytes) / ORDINARY_BYTES;
}

/** Returns a lease with its sorted keys, omitting reserved ones. */
export function toLeaseItem({ id, keys, ttlMs }: Lease): KvLeaseItem {
  const all = keys.map(fromSortKey);
  return { lease: id, ttlMs, keys: all.filter((key) => !isReserved(key)) };
}
