/**
 * The leases and the locks of the key-value machine.
 *
 * A lease is a set of keys that are removed together. A lock is a queue of
 * leases: the first one holds the lock.
 *
 * @module
 */
import { hashInteger, hashInteger64, hashText } from "../../codec/hash.ts";
import { bisect } from "../../util/search.ts";
import { KV_LIMITS, type KvLeaseId } from "./types.ts";

/**
 * Added to every TTL, because a client may start counting when it receives the
 * renewal response, later than the leader does.
 */
const GRACE_MS = 500;

/** Minimum interval between scans for expired leases. */
const SEARCH_MS = 100;

/**
 * Maximum number of leases and keys that expire in one step, unless a single
 * lease has more. The next step begins when this one is applied, so writes and
 * renewals never wait for more than one step.
 */
const STEP_SIZE = 10_000;

export interface Lease {
  readonly id: KvLeaseId;
  readonly ttlMs: number;
  /**
   * Number of renewals. An expiry command carries this number, so that it is a
   * no-op if the lease was renewed in the meantime.
   */
  renewals: number;
  /**
   * The sort keys that belong to the lease, in order. In a `Set`, keys of 16 KiB
   * or more would collide, because V8 hashes only their length.
   */
  readonly keys: string[];
  /** The lock that the lease holds or waits for. */
  lock: Lock | undefined;
  /**
   * True from when the client queues for a lock until its first renewal as the
   * holder. Meanwhile the TTL is only `KV_LIMITS.waitingTtlMs`, because the
   * client may be gone. Not replicated.
   */
  isWaiting: boolean;
  /**
   * Time on this member's clock at which the lease expires. `undefined` until
   * the next call of {@linkcode Leases.expired}. Not replicated.
   */
  expiresAt: number | undefined;
}

/** One client that holds a lock or waits for it. */
export interface LockClient {
  readonly lease: Lease;
  readonly owner: string;
}

/** A lock. It exists while a client holds it. */
export interface Lock {
  readonly name: string;
  /** The fencing token: the revision at which the holder acquired the lock. */
  token: number;
  /** The holder, then the waiting clients in their order. Never empty. */
  readonly clients: LockClient[];
}

/** A point-in-time copy of all leases and locks. */
export interface LeasesCapture {
  readonly lastId: number;
  readonly digest: number;
  /** The id, `ttlMs` and `renewals` of each lease, ascending by id. */
  readonly leases: readonly (readonly [KvLeaseId, number, number])[];
  /** The locks by name. Each item of `clients` is a lease id and an owner. */
  readonly locks: readonly {
    readonly name: string;
    readonly token: number;
    readonly clients: readonly (readonly [KvLeaseId, string])[];
  }[];
}

/** All leases and locks. */
export class Leases {
  readonly #leases = new Map<KvLeaseId, Lease>();
  readonly #locks = new Map<string, Lock>();
  #lastId: number;
  /** Sum of the hashes of all leases and waiting clients, modulo 2^32. */
  #digest = 0;
  /** Leases that were granted or renewed and have no expiry time yet. */
  readonly #renewed = new Set<Lease>();
  /** The term for which the expiry times are valid. */
  #term = 0;
  /** Earliest time at which a lease can expire. */
  #earliest = Infinity;
  #searchedAt = -Infinity;
  /**
   * When the second-to-last scan ran. Only leases expired by then are revoked.
   */
  #cutoff = -Infinity;
  /** Leases in the current expiry batch that are not yet revoked or renewed. */
  readonly #ending = new Set<Lease>();
  /** True if more leases have expired than fit in the current batch. */
  #hasBacklog = false;
  /** The value of `stalledMs` in the last call of {@linkcode expired}. */
  #stalledMs = 0;

  /** Creates an empty table that has already used the ids up to `lastId`. */
  constructor(lastId = 0) {
    this.#lastId = lastId;
  }

  get size(): number {
    return this.#leases.size;
  }

  /** A digest of all leases and locks. O(1). */
  get digest(): number {
    return hashInteger(this.#lastId, this.#digest >>> 0);
  }

  get(id: KvLeaseId): Lease | undefined {
    return this.#leases.get(id);
  }

  /** Returns all leases, in the order of their ids. */
  all(): Lease[] {
    return [...this.#leases.values()].sort((left, right) =>
      left.id < right.id ? -1 : 1
    );
  }

  /** Returns a lock, or `undefined` if nobody holds it. */
  lock(name: string): Lock | undefined {
    return this.#locks.get(name);
  }

  /** Captures the current content. O(leases). */
  capture(): LeasesCapture {
    return {
      lastId: this.#lastId,
      digest: this.digest,
      leases: this.all().map(({ id, renewals, ttlMs }) =>
        [id, ttlMs, renewals] as const
      ),
      locks: [...this.#locks.values()].map(({ clients, name, token }) => ({
        name,
        token,
        clients: clients.map(({ lease, owner }) => [lease.id, owner] as const),
      })).sort((left, right) => left.name < right.name ? -1 : 1),
    };
  }

  /** Creates a lease with the next free id. */
  grant(ttlMs: number): Lease {
    do this.#lastId += 1; while (this.#leases.has(this.#lastId));
    return this.restore(this.#lastId, ttlMs, 0);
  }

  /** Creates a lease with a chosen id, which must be free. */
  restore(id: KvLeaseId, ttlMs: number, renewals: number): Lease {
    const lease: Lease = {
      id,
      ttlMs,
      renewals,
      keys: [],
      lock: undefined,
      isWaiting: false,
      expiresAt: undefined,
    };
    this.#leases.set(id, lease);
    this.#renewed.add(lease);
    this.#digest = (this.#digest + hashLease(lease)) | 0;
    return lease;
  }

  /** Resets a lease's TTL at its client's request. */
  renew(lease: Lease): void {
    if (holdsLock(lease)) lease.isWaiting = false;
    this.restart(lease);
  }

  /** Resets a lease's TTL without ending its waiting state. */
  restart(lease: Lease): void {
    this.#digest = (this.#digest - hashLease(lease)) | 0;
    lease.renewals += 1;
    lease.expiresAt = undefined;
    this.#ending.delete(lease);
    this.#renewed.add(lease);
    this.#digest = (this.#digest + hashLease(lease)) | 0;
  }

  /** Removes a lease that has no keys and no lock. */
  remove(lease: Lease): void {
    this.#leases.delete(lease.id);
    this.#renewed.delete(lease);
    this.#ending.delete(lease);
    this.#digest = (this.#digest - hashLease(lease)) | 0;
  }

  /** Moves a key from one lease to another. 0 means no lease. */
  move(sortKey: string, from: KvLeaseId, to: KvLeaseId): void {
    if (from === to) return;
    const isBefore = (key: string) => key < sortKey;
    const source = this.#leases.get(from)?.keys;
    const target = this.#leases.get(to)?.keys;
    source?.splice(bisect(source, isBefore), 1);
    target?.splice(bisect(target, isBefore), 0, sortKey);
  }

  /** Adds a client to the queue of a lock. Returns the lock. */
  enqueue(name: string, owner: string, lease: Lease): Lock {
    const lock = this.#locks.get(name) ?? { name, token: 0, clients: [] };
    lock.clients.push({ lease, owner });
    lease.lock = lock;
    lease.isWaiting = lock.clients.length > 1;
    this.#locks.set(name, lock);
    this.#digest = (this.#digest + hashClient(name, owner, lease)) | 0;
    return lock;
  }

  /**
   * Removes a lease from the queue of its lock.
   *
   * @returns The lock if the lease held it.
   */
  dequeue(lease: Lease): Lock | undefined {
    const { lock } = lease;
    if (lock === undefined) return undefined;
    lease.lock = undefined;
    const at = lock.clients.findIndex((client) => client.lease === lease);
    for (const { owner } of lock.clients.splice(at, 1)) {
      this.#digest = (this.#digest - hashClient(lock.name, owner, lease)) | 0;
    }
    if (lock.clients.length === 0) this.#locks.delete(lock.name);
    return at === 0 ? lock : undefined;
  }

  /** Skips the next `count` ids. */
  skip(count: number): void {
    this.#lastId += count;
  }

  // The methods below measure time on this member. They do not change the
  // replicated state.

  /**
   * Returns the next batch of expired leases, and when to call again.
   *
   * A new term resets every TTL, because this member cannot know how much had
   * elapsed on the former leader. Time during which the group was stalled does
   * not count, since clients could not renew.
   *
   * A lease is returned only if it had already expired at the previous scan,
   * which lets a process read pending renewals after a suspension.
   */
  expired(
    now: number,
    term: number,
    stalledMs: number,
  ): { expired: Lease[]; nextAt: number } {
    const newStallMs = stalledMs - this.#stalledMs;
    this.#stalledMs = stalledMs;
    if (newStallMs > 0) {
      this.#earliest += newStallMs;
      for (const lease of this.#leases.values()) {
        if (lease.expiresAt !== undefined) lease.expiresAt += newStallMs;
      }
    }
    const isNewTerm = term !== this.#term;
    this.#term = term;
    for (const lease of isNewTerm ? this.#leases.values() : this.#renewed) {
      lease.expiresAt = now + effectiveTtlMs(lease) + GRACE_MS;
      this.#earliest = Math.min(this.#earliest, lease.expiresAt);
    }
    this.#renewed.clear();
    const searchAt = Math.max(this.#earliest, this.#searchedAt + SEARCH_MS);
    if (now >= searchAt) {
      this.#cutoff = this.#searchedAt;
      this.#searchedAt = now;
    } else if (!this.#hasBacklog || this.#ending.size > 0) {
      return { expired: [], nextAt: searchAt };
    }
    this.#search();
    const nextAt = Math.max(this.#earliest, this.#searchedAt + SEARCH_MS);
    return { expired: [...this.#ending], nextAt };
  }

  /** Selects the next batch of leases to revoke. */
  #search(): void {
    this.#ending.clear();
    this.#hasBacklog = false;
    this.#earliest = Infinity;
    let size = 0;
    for (const lease of this.#leases.values()) {
      const { expiresAt = Infinity, keys } = lease;
      this.#earliest = Math.min(this.#earliest, expiresAt);
      if (expiresAt > this.#cutoff) continue;
      size += 1 + keys.length;
      this.#hasBacklog = size > STEP_SIZE && this.#ending.size > 0;
      if (this.#hasBacklog) return;
      this.#ending.add(lease);
    }
  }

  /** Returns a lease's remaining TTL. */
  remainingMs(lease: Lease, now: number): number {
    const { expiresAt = Infinity } = lease;
    const remaining = Math.min(
      expiresAt - GRACE_MS - now,
      effectiveTtlMs(lease),
    );
    return Math.max(Math.floor(remaining), 0);
  }
}

/** Returns true if a lease holds a lock, and false if it waits for one. */
export function holdsLock(lease: Lease): boolean {
  return lease.lock?.clients[0]?.lease === lease;
}

function effectiveTtlMs({ isWaiting, ttlMs }: Lease): number {
  return isWaiting ? KV_LIMITS.waitingTtlMs : ttlMs;
}

function hashLease({ id, renewals, ttlMs }: Lease): number {
  return hashInteger64(id, hashInteger(ttlMs, renewals));
}

function hashClient(name: string, owner: string, { id }: Lease): number {
  return hashText(name, hashText(owner, hashInteger64(id)));
}
