/**
 * Tombstones: the ids of destroyed members. A host never starts these members
 * again.
 *
 * A member's votes and acknowledgements are binding for the lifetime of its
 * group, but a destroyed member has lost its record of them. If a new member
 * started with the same id, the group would mistake it for the old one. The new
 * member could then vote twice in a term, or help to elect a leader that is
 * missing committed entries (H80).
 *
 * The same log holds the host's other records, so storage backends
 * need no special support for any of them.
 *
 * @module
 */
import { EMPTY_CONF, type GroupId, type MemberId } from "../../core/types.ts";
import { RaftError } from "../../contracts/errors.ts";
import type {
  GroupWrite,
  Storage,
  StoredGroup,
} from "../../contracts/storage.ts";
import {
  describeInterruption,
  type Divergence,
  type HostRecord,
  hostRecordEntry,
  parseHostRecord,
  type RecoveryRecord,
  type StorageSet,
  type SuccessorRecord,
  TOMBSTONE_GROUP,
} from "../../codec/host_records.ts";
import { type DivergenceRecord, refuseDiverged } from "../health/divergence.ts";
import {
  MINOR_RELEASE,
  refuseLongRollback,
  UNRECORDED_RELEASE,
} from "../../codec/minor_release.ts";
import { EarlierLease } from "../reads/earlier_lease.ts";
import { leaseTicks } from "../settings.ts";
import type { GroupSettings } from "../options.ts";

/** Maximum number of bytes per read of the tombstone log. */
const PAGE_BYTES = 1 << 20;
/**
 * The log is rewritten when it has `2 * count + MAX_VOID_COUNT` entries, where
 * `count` is the number of valid tombstones.
 */
const MAX_VOID_COUNT = 1_000;

/** The records of a storage on which a host may run. */
type OwnRecord = Exclude<HostRecord, SuccessorRecord>;

const NO_DIVERGENCE: Divergence = { index: 0, message: null };

/**
 * The tombstones of one host, stored in the log of {@linkcode TOMBSTONE_GROUP}.
 * Each entry is a command that holds the CBOR array `[group, id]`. An entry
 * with id 0 voids all earlier tombstones of the group. A divergence record
 * replaces the group's previous one. When most of the log is void, it is
 * rewritten from index 1.
 */
export class Tombstones {
  readonly #write: (write: GroupWrite) => Promise<void>;
  readonly #ids = new Map<GroupId, readonly MemberId[]>();
  readonly #divergences = new Map<GroupId, Divergence>();
  readonly #leases = new Map<GroupId, number>();
  #release = UNRECORDED_RELEASE;
  #recovery: RecoveryRecord | undefined;
  #storages: StorageSet | undefined;
  /** Number of valid tombstones. */
  #count = 0;
  /** Last index of the log, or `null` before the first tombstone. */
  #lastIndex: number | null = null;
  /** Number of writes that are not durable yet. */
  #writing = 0;

  /** @param write Writes to the storage. Resolves when the write is durable. */
  constructor(write: (write: GroupWrite) => Promise<void>) {
    this.#write = write;
  }

  /**
   * Loads the stored tombstones.
   *
   * @throws {RaftError} `corrupt` if an entry is damaged or missing. A
   * destroyed member could otherwise start again (H80). Also if a recovery has
   * written only part of the data. `identityMismatch` if a new cluster was
   * forced from the data, because the old one could cause split brain.
   */
  async load(storage: Storage, stored: StoredGroup): Promise<void> {
    const { damage, group, lastIndex } = stored;
    if (damage !== undefined) throw damage;
    this.#lastIndex = lastIndex;
    for (let from = stored.firstIndex; from <= lastIndex;) {
      const range = { group, from, through: lastIndex, maxBytes: PAGE_BYTES };
      const entries = await storage.read(range);
      for (const entry of entries) {
        const record = parseHostRecord(entry);
        if ("successor" in record) throw retired(record.successor);
        this.#apply(record);
      }
      if (entries.length === 0) throw unreadable(from);
      from += entries.length;
    }
    if (this.#recovery?.isFinished !== false) return;
    throw new RaftError(
      "corrupt",
      `Cannot start a host: ${describeInterruption(this.#recovery)}`,
    );
  }

  /** True if a restore or a forced cluster has written the storage's data. */
  get isRecovered(): boolean {
    return this.#recovery !== undefined;
  }

  /** The groups that have had a member destroyed on this host. */
  get groups(): readonly GroupId[] {
    return [...this.#ids.keys()];
  }

  /** The storages of all workers, if a `WorkerHost` has recorded them. */
  get storages(): StorageSet | undefined {
    return this.#storages;
  }

  /** Records the storages of all workers. Resolves when this is durable. */
  async recordStorages(set: StorageSet): Promise<void> {
    const known = this.#storages?.all ?? [set.own];
    if (known.join() !== set.all.join()) await this.#append(set);
  }

  /**
   * @throws {RaftError} `identityMismatch` if this storage holds only some of
   * the host's groups.
   */
  requireOnlyStorage(): void {
    const count = this.#storages?.all.length ?? 1;
    if (count === 1) return;
    throw new RaftError(
      "identityMismatch",
      `Cannot start a host: its storage belongs to a WorkerHost with ${count} workers, so the groups of the other workers would start without their data. Start it with WorkerHost`,
    );
  }

  /** Returns true if this member was destroyed on this host. */
  has(group: GroupId, id: MemberId): boolean {
    return this.#ids.get(group)?.includes(id) ?? false;
  }

  /** Records a destroyed member. Resolves when this is durable. */
  async add(group: GroupId, id: MemberId): Promise<void> {
    if (this.has(group, id)) return;
    await this.#append({ group, id });
  }

  /** Invalidates all tombstones of a group. Resolves when this is durable. */
  async clear(group: GroupId): Promise<void> {
    if (this.#ids.has(group)) await this.#append({ group, id: 0 });
  }

  /**
   * Returns the divergence record of a member that is about to start.
   *
   * @param isNew True if the storage has no data of the group, which voids an
   * earlier record.
   * @throws {RaftError} `diverged` if the member must not start.
   */
  async loadDivergence(
    settings: Pick<GroupSettings, "group" | "recheck">,
    isNew: boolean,
  ): Promise<DivergenceRecord> {
    const { group } = settings;
    const save = (divergence: Divergence) =>
      this.#append({ group, divergence });
    if (isNew && this.#divergences.has(group)) await save(NO_DIVERGENCE);
    const stored = this.#divergences.get(group) ?? NO_DIVERGENCE;
    refuseDiverged(settings, stored);
    return { stored, save };
  }

  /**
   * Records the lease duration of a member that is about to start. If the stored
   * one is longer, keeps it and returns the lease that the member must honor.
   */
  async loadLease(
    { core: { leaseMs }, group }: GroupSettings,
    tickMs: number,
  ): Promise<EarlierLease | undefined> {
    const storedMs = this.#leases.get(group) ?? 0;
    const save = () => this.recordLease(group, leaseMs);
    if (storedMs > leaseMs) {
      return new EarlierLease(leaseTicks(storedMs, tickMs), save);
    }
    await save();
    return undefined;
  }

  /** Resolves when the duration is durable. 0 deletes the record. */
  async recordLease(group: GroupId, leaseMs: number): Promise<void> {
    if (leaseMs === (this.#leases.get(group) ?? 0)) return;
    // A start during the write must not rely on the record that it replaces.
    this.#apply({ group, leaseMs });
    await this.#append({ group, leaseMs });
  }

  /** @throws {RaftError} `unsupportedFormat`. */
  refuseLongRollback(release: number = MINOR_RELEASE): void {
    refuseLongRollback(this.#release, release);
  }

  /** Records the release that uses the data. Resolves when this is durable. */
  async recordRelease(release: number = MINOR_RELEASE): Promise<void> {
    if (release !== this.#release) await this.#append({ release });
  }

  async #append(record: OwnRecord): Promise<void> {
    const snapshot = { index: 0, term: 0, conf: EMPTY_CONF };
    const create = this.#lastIndex === null ? { id: 1, snapshot } : undefined;
    const last = this.#lastIndex ?? 0;
    // A rewrite would lose the record of a concurrent write, which is not in
    // memory yet.
    const isVoid = this.#writing === 0 &&
      last >=
        2 * (this.#count + this.#divergences.size + this.#leases.size) +
          MAX_VOID_COUNT;
    const kept = isVoid ? this.#all() : [];
    const from = isVoid ? 1 : last + 1;
    const entries = [...kept, record].map((item, position) =>
      hostRecordEntry(from + position, item)
    );
    this.#lastIndex = from + kept.length;
    this.#writing++;
    await this.#write({ group: TOMBSTONE_GROUP, create, entries });
    this.#writing--;
    this.#apply(record);
  }

  #all(): HostRecord[] {
    return [
      ...[...this.#ids].flatMap(([group, ids]) =>
        ids.map((id) => ({ group, id }))
      ),
      ...[...this.#divergences].map(([group, divergence]) => ({
        group,
        divergence,
      })),
      ...[...this.#leases].map(([group, leaseMs]) => ({ group, leaseMs })),
      ...this.#release === UNRECORDED_RELEASE
        ? []
        : [{ release: this.#release }],
      ...this.#storages === undefined ? [] : [this.#storages],
      ...this.#recovery === undefined ? [] : [this.#recovery],
    ];
  }

  #apply(record: OwnRecord): void {
    if ("own" in record) {
      this.#storages = record;
      return;
    }
    if ("release" in record) {
      this.#release = record.release;
      return;
    }
    if ("source" in record) {
      this.#recovery = record;
      return;
    }
    const { group } = record;
    if ("id" in record) this.#applyTombstone(group, record.id);
    else if ("leaseMs" in record) {
      if (record.leaseMs === 0) this.#leases.delete(group);
      else this.#leases.set(group, record.leaseMs);
    } else if (record.divergence.index === 0) this.#divergences.delete(group);
    else this.#divergences.set(group, record.divergence);
  }

  #applyTombstone(group: GroupId, id: MemberId): void {
    const ids = this.#ids.get(group) ?? [];
    if (id === 0) {
      this.#ids.delete(group);
      this.#count -= ids.length;
    } else {
      this.#ids.set(group, [...ids, id]);
      this.#count++;
    }
  }
}

function unreadable(index: number): RaftError {
  return new RaftError(
    "corrupt",
    `Cannot read the host's metadata: entry ${index} is missing`,
  );
}

function retired(successor: string): RaftError {
  return new RaftError(
    "identityMismatch",
    `Cannot start a host: deployment "${successor}" was forced from this storage, so reviving the old cluster would cause split brain. Start with the new deployment and its storage`,
  );
}
