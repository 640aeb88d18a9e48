/**
 * The keys and leases of the key-value machine, and reads of its keys.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import { formatBytes } from "../../util/format_bytes.ts";
import { toItem } from "./answers.ts";
import {
  fromSortKey,
  prefixRange,
  type SortRange,
  toSortKey,
  toSortRange,
} from "./key_order.ts";
import { Leases } from "./leases.ts";
import { RevisionStore } from "./store.ts";
import {
  KV_LIMITS,
  type KvGetAnswer,
  type KvGetQuery,
  type KvItem,
  type KvLeaseId,
  type KvList,
  type KvListAnswer,
  type KvQuery,
  type KvRangeAnswer,
  type KvRangeQuery,
  type KvSingleResult,
  type KvUnavailable,
} from "./types.ts";
import type { StoredValue } from "../tree/records.ts";
import { Waiters } from "./waiters.ts";

const DEFAULT_LIST_LIMIT = 100;
const DEFAULT_LIST_BYTES = 1024 * 1024;
/** Approximate memory that a lease needs without its keys. */
const LEASE_BYTES = 512;
const NO_VALUE = new Uint8Array();

/** The replicated state. Every write of a key goes through this class. */
export class Content {
  readonly store: RevisionStore;
  readonly leases: Leases;
  /** The callers that wait for a change of this state. */
  readonly waiters: Waiters = new Waiters();
  /** If true, the store accepts only commands that add no data. */
  isFull = false;
  /** See `KvIdentify`. 0 means none. */
  id = 0;
  /** This member's `shareValues`, see `InternalKvOptions`. Not replicated. */
  sharesValues = false;

  constructor(
    store: RevisionStore = new RevisionStore(),
    leases: Leases = new Leases(),
  ) {
    this.store = store;
    this.leases = leases;
  }

  /** Approximate size of the keys, values and leases in memory, in bytes. */
  get bytes(): number {
    return this.store.bytes + this.leases.size * LEASE_BYTES;
  }

  /** Writes a key. `lease` is 0 or the id of an existing lease. */
  write(sortKey: string, value: Uint8Array, lease: KvLeaseId): void {
    const before = this.store.put(sortKey, value, lease);
    this.leases.move(sortKey, before?.lease ?? 0, lease);
    this.waiters.wakeKey(sortKey);
  }

  /** Removes a key. Returns its data, or `undefined` if it does not exist. */
  remove(sortKey: string): StoredValue | undefined {
    const before = this.store.delete(sortKey);
    if (before !== undefined) {
      this.leases.move(sortKey, before.lease, 0);
      this.waiters.wakeKey(sortKey);
    }
    return before;
  }

  /**
   * Returns why these keys cannot be attached to their leases, or `undefined`.
   */
  leaseRefusal(
    writes: readonly {
      readonly key: string;
      readonly lease?: KvLeaseId | undefined;
    }[],
  ): KvSingleResult | undefined {
    const sizes = new Map<KvLeaseId, number>();
    for (const { key, lease = 0 } of writes) {
      if (lease === 0) continue;
      const keys = this.leases.get(lease)?.keys;
      if (keys === undefined) return { type: "noSuchLease", lease };
      if (this.store.get(toSortKey(key))?.lease === lease) continue;
      const size = (sizes.get(lease) ?? keys.length) + 1;
      if (size > KV_LIMITS.maxLeaseKeys) return { type: "leaseFull", lease };
      sizes.set(lease, size);
    }
    return undefined;
  }

  /** Yields a range in key order, at `revision` or else the current one. */
  *entries(
    { from, to }: SortRange,
    revision?: number,
  ): Generator<[string, StoredValue], void> {
    for (const entry of this.store.from(from, revision)) {
      if (entry[0] >= to) return;
      yield entry;
    }
  }

  /** Returns why a revision cannot be read, or `undefined` if it can. */
  unavailable(
    { revision, type }: {
      readonly type: KvQuery["type"];
      readonly revision?: number | undefined;
    },
  ): KvUnavailable | undefined {
    const { revision: newest } = this.store;
    // The history contains the changes after its oldest revision.
    const hasHistory = type === "range" && this.store.oldest > 0;
    const oldest = this.store.oldest + (hasHistory ? 1 : 0);
    const isCurrent = revision === undefined || revision === newest;
    if (isCurrent || revision >= oldest && revision < newest) return undefined;
    const reason = revision < oldest ? "compacted" : "future";
    return { type: reason, oldest, revision: newest };
  }

  get({ key, revision }: KvGetQuery): KvGetAnswer {
    const sortKey = toSortKey(key);
    const stored = revision === undefined
      ? this.store.get(sortKey)
      : this.store.getAt(sortKey, revision);
    const item = stored ? toItem(key, stored, this.sharesValues) : null;
    return { type: "get", item };
  }

  /** Reads a page of keys at a revision that is available. */
  list(query: KvList): KvListAnswer {
    const { revision = this.store.revision } = query;
    const limit = query.limit ?? DEFAULT_LIST_LIMIT;
    const { from, to } = prefixRange(query.prefix ?? "");
    const after = toSortKey(query.after ?? "");
    const range = { from: after < from ? from : `${after}\0`, to };
    const isExact = query.limit !== undefined && query.maxBytes === undefined;
    let bytesLeft = query.maxBytes ??
      (isExact ? KV_LIMITS.maxListBytes : DEFAULT_LIST_BYTES);
    const items: KvItem[] = [];
    for (const [sortKey, stored] of this.entries(range, revision)) {
      const key = fromSortKey(sortKey);
      bytesLeft -= sortKey.length + stored.length;
      if (items.length > 0 && (items.length === limit || bytesLeft < 0)) {
        if (isExact && items.length < limit) {
          throw new RaftError(
            "tooLarge",
            `Cannot list ${limit} keys: they have more than ${
              formatBytes(KV_LIMITS.maxListBytes)
            }. To get only as many as fit, pass maxBytes`,
          );
        }
        const next = items.at(-1)?.key ?? null;
        return { type: "list", items, next, revision };
      }
      items.push(toItem(key, stored, this.sharesValues));
    }
    return { type: "list", items, next: null, revision };
  }

  /** Reads a range at a revision that is available. */
  range(query: Omit<KvRangeQuery, "type">): KvRangeAnswer {
    const { keysOnly = false, limit = Infinity, revision } = query;
    const range = toSortRange(query);
    const { store } = this;
    const isShared = this.sharesValues || keysOnly;
    const isPast = revision !== undefined && revision !== store.latest;
    const items: KvItem[] = [];
    let count = 0;
    // A point lookup is much faster than a tree iterator.
    const entries = query.end === undefined && !isPast
      ? this.#lookUp(range.from)
      : this.entries(range, revision);
    for (const [sortKey, stored] of entries) {
      if (count < limit) {
        const item = toItem(fromSortKey(sortKey), stored, isShared);
        items.push(keysOnly ? { ...item, value: NO_VALUE } : item);
      } else if (!isPast) {
        // Count the other current keys without visiting them.
        count = store.rank(range.to) - store.rank(range.from);
        break;
      }
      count += 1;
    }
    return { type: "range", items, count, revision: store.latest };
  }

  #lookUp(sortKey: string): [string, StoredValue][] {
    const stored = this.store.get(sortKey);
    return stored === undefined ? [] : [[sortKey, stored]];
  }
}
