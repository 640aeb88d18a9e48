/**
 * Converts the stored data into the items, changes and leases that callers
 * receive. Also implements `KvMachine.watch`.
 *
 * @module
 */
import type { ReaderBudget } from "../../contracts/machine_internals.ts";
import { noop } from "../../util/tasks.ts";
import {
  contains,
  fromSortKey,
  isReserved,
  lockKey,
  prefixRange,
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

/** Selects changes and groups them by revision. */
export function* toRevisions(
  changes: readonly Change[],
  filter: KvWatchFilter,
  isShared: boolean,
): Generator<KvRevision, void, undefined> {
  const { key, previous = false, range } = filter;
  const one = range ?? (key === undefined ? undefined : { key });
  const ranges = one === undefined ? [] : [toSortRange(one)];
  if (one === undefined || filter.prefix) {
    ranges.push(prefixRange(filter.prefix ?? ""));
  }
  let found: { revision: number; changes: KvChange[] } | undefined;
  for (const change of changes) {
    const { revision, sortKey } = change;
    const isWatched = ranges.every((range) => contains(range, sortKey)) ||
      filter.locks === true && contains(LOCKS, sortKey);
    if (!isWatched) continue;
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
  changed(signal?: AbortSignal): Promise<void>;
  changesAfter(
    revision: number,
    filter: KvWatchFilter,
  ): Iterable<KvRevision> | null;
}

/** See `watch` of `KvMachine`. Ends when the signal aborts. */
export async function* watchMachine(
  machine: WatchableKv,
  { after, signal, ...filter }: KvWatchOptions & { readonly after: number },
  budget: () => ReaderBudget | undefined,
): AsyncGenerator<KvRevision | { readonly compacted: number }, void> {
  const isOver = () => signal?.aborted === true;
  const watcher = { last: after };
  machine.watchers.add(watcher);
  try {
    await budget()?.resume(noop);
    while (!isOver()) {
      const revisions = machine.changesAfter(watcher.last, filter);
      if (revisions === null) {
        yield { compacted: machine.oldestRevision };
        return;
      }
      watcher.last = Math.max(watcher.last, machine.revision);
      for (const revision of revisions) {
        const weight = revision.changes.reduce(addWeight, 0);
        if (weight > 1 || budget()?.hasTime === false) {
          await budget()?.resume(noop, Math.ceil(weight));
          if (isOver()) return;
        }
        yield revision;
        if (isOver()) return;
      }
      if (machine.revision <= watcher.last) await machine.changed(signal);
    }
  } finally {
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
