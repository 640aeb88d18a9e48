/**
 * The groups of a host. Each is stored, running or stopped, and only one caller
 * at a time may create, start or destroy it.
 *
 * @module
 */
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import { RaftError } from "../contracts/errors.ts";
import type {
  GroupWrite,
  OpenedStorage,
  Storage,
  StoredGroup,
} from "../contracts/storage.ts";
import type { GroupId } from "../core/types.ts";
import { runDetached } from "../util/async_context.ts";
import type { HostEngine } from "./engine/host_engine.ts";
import { StoragePurges } from "./engine/storage_purges.ts";
import { Member } from "./member/member.ts";
import {
  type Closable,
  closeMachine,
  waitForMachine,
} from "./member/shutdown.ts";
import type { DestroyOptions } from "./options.ts";
import { ReceivedRequests } from "./peers/received_requests.ts";
import type { AnyGroup } from "./raft_group.ts";
import { Tombstones } from "./startup/tombstones.ts";

/** The member of a group on this host, or a reservation for the group. */
interface Occupant {
  readonly isStopped: boolean;
  /** True if the state machine is applying or restoring. */
  readonly isBusy: boolean;
  readonly ended: Promise<void>;
  stop(): Promise<void>;
}

/** Writes the first data of a group. */
export type GroupSeed = (
  storage: Pick<Storage, "snapshotWriter" | "write">,
) => Promise<void>;

export class HostGroups {
  readonly tombstones: Tombstones = new Tombstones((one) => this.#write(one));
  readonly purges: StoragePurges;
  readonly #engine: HostEngine;
  /** Groups found in the storage that have not started yet. */
  readonly #stored = new Map<GroupId, StoredGroup>();
  /** Stopped groups. Their data is in the storage, but not in `#stored`. */
  readonly #stopped = new Set<GroupId>();
  /** One entry for each group that is starting, running or stopping. */
  readonly #occupants = new Map<GroupId, Occupant>();
  /** The public handles of the members in `#occupants`. */
  readonly #handles = new Map<GroupId, AnyGroup>();
  readonly #receivedRequests = new Map<GroupId, ReceivedRequests>();
  #isStopping = false;

  constructor(engine: HostEngine) {
    this.#engine = engine;
    this.purges = new StoragePurges(engine.storage);
  }

  /** The number of groups that are starting, running or stopping. */
  get occupiedCount(): number {
    return this.#occupants.size;
  }

  get isStopping(): boolean {
    return this.#isStopping;
  }

  list(): readonly GroupId[] {
    const groups = new Set([
      ...this.#stored.keys(),
      ...this.#stopped,
      ...this.#occupants.keys(),
    ]);
    return [...groups].sort((left, right) => left - right);
  }

  /** Returns true if {@linkcode list} includes this one. */
  has(group: GroupId): boolean {
    return this.#stored.has(group) || this.#stopped.has(group) ||
      this.#occupants.has(group);
  }

  /** Returns the public handle of a running member. */
  handleOf(group: GroupId): AnyGroup | undefined {
    const isRunning = this.#occupants.get(group)?.isStopped === false;
    return isRunning ? this.#handles.get(group) : undefined;
  }

  handles(): Iterable<AnyGroup> {
    return this.#handles.values();
  }

  /** Returns this host's member of a group, unless it has stopped. */
  memberOf(group: GroupId): Member | undefined {
    const occupant = this.#occupants.get(group);
    const isRunning = occupant instanceof Member && !occupant.isStopped;
    return isRunning ? occupant : undefined;
  }

  members(): Member[] {
    return [...this.#occupants.keys()].flatMap((one) =>
      this.memberOf(one) ?? []
    );
  }

  /** Kept here, so that deduplication survives the restart of a group. */
  receivedRequestsOf(group: GroupId): ReceivedRequests {
    const create = () => new ReceivedRequests();
    return this.#receivedRequests.getOrInsertComputed(group, create);
  }

  /** Registers the groups that were found in the storage. */
  async adopt(
    { groups, remaining }: OpenedStorage,
    { isOnlyStorage }: { readonly isOnlyStorage: boolean },
  ): Promise<void> {
    const { storage } = this.#engine;
    for (const group of remaining ?? []) this.#stopped.add(group);
    for (const stored of groups) this.#stored.set(stored.group, stored);
    const tombstoneLog = this.#stored.get(TOMBSTONE_GROUP);
    this.#stored.delete(TOMBSTONE_GROUP);
    if (tombstoneLog) await this.tombstones.load(storage, tombstoneLog);
    if (this.#stored.size > 0) this.tombstones.refuseLongRollback();
    if (isOnlyStorage) this.tombstones.requireOnlyStorage();
    for (const { group, id } of this.#stored.values()) {
      if (!this.tombstones.has(group, id)) continue;
      this.#stored.delete(group);
      // The process ended before it had deleted the data of this member.
      await storage.destroyGroup(group).catch((error) => {
        if (this.#engine.failure !== null) throw error;
        // Some files of the group are left. The host can work without them.
        this.#stopped.add(group);
      });
    }
  }

  /**
   * Locks a group against concurrent starts and destruction, and returns the
   * unlock function. Locks synchronously, unless a stopped member is still
   * cleaning up. `stop` waits up to 5 seconds for the unlock.
   *
   * @param starting The machine of a group that is starting. If the start takes
   * longer, `stop` closes the machine, because the directory is unlocked
   * afterwards.
   */
  async reserve(
    action: "start" | "destroy",
    group: GroupId,
    starting?: Closable,
  ): Promise<() => void> {
    for (;;) {
      const { failure } = this.#engine;
      if (failure !== null) throw failure;
      if (this.#isStopping) {
        throw new RaftError(
          "stopped",
          `Cannot ${action} group ${group}: the host stopped`,
        );
      }
      const occupant = this.#occupants.get(group);
      if (occupant === undefined) break;
      if (!occupant.isStopped) {
        throw new RaftError(
          "groupRunning",
          `Cannot ${action} group ${group}: it is running on this host`,
        );
      }
      await occupant.ended;
      if (occupant.isBusy) {
        throw new RaftError(
          "groupRunning",
          `Cannot ${action} group ${group}: the state machine of its stopped member is still busy`,
        );
      }
    }
    const { promise: ended, resolve: end } = Promise.withResolvers<void>();
    const stop = async () => {
      const { clock } = this.#engine;
      await waitForMachine(ended, clock);
      if (starting !== undefined) await closeMachine(starting, clock);
    };
    const reservation = { isStopped: false, isBusy: false, ended, stop };
    this.#occupants.set(group, reservation);
    return () => {
      if (this.#occupants.get(group) === reservation) {
        this.#occupants.delete(group);
      }
      end();
    };
  }

  /** Returns the stored data of a group that is not running. */
  async find(group: GroupId): Promise<StoredGroup | undefined> {
    return this.#stored.get(group) ??
      await this.#engine.storage.readGroup(group);
  }

  /** Stores a new group, which the caller has reserved. */
  async create({ group, id, snapshot }: StoredGroup): Promise<void> {
    const { storage } = this.#engine;
    // Delete a superseded member, or the leftovers of a failed `destroyGroup`.
    if (this.#stored.delete(group)) this.#stopped.add(group);
    if (this.#stopped.has(group)) await storage.destroyGroup(group);
    await this.#write({ group, create: { id, snapshot }, entries: [] });
  }

  /** Runs the member of a group that the caller has reserved. */
  run<C, R, Q, A>(member: Member<C, R, Q, A>, handle: AnyGroup): void {
    if (this.#isStopping) {
      throw new RaftError("stopped", "Cannot start a group: the host stopped");
    }
    const { group } = member;
    this.#engine.add(member);
    // The loaded data would go stale, and pin its entries in memory.
    this.#stored.delete(group);
    this.#occupants.set(group, member);
    this.#stopped.delete(group);
    member.ended.then(() => member.runner.pending).then(() => {
      this.#occupants.delete(group);
      this.#handles.delete(group);
      this.#stopped.add(group);
    });
    this.#handles.set(group, handle);
  }

  /** See `RaftHost.destroyGroup`. */
  async destroy(group: GroupId, options: DestroyOptions): Promise<void> {
    const release = await this.reserve("destroy", group);
    try {
      const stored = await this.find(group);
      if (stored !== undefined && options.wholeGroup !== true) {
        // Write the tombstone first, so that the member can never start again,
        // even if deleting the data fails.
        await this.tombstones.add(group, stored.id);
      }
      // If the deletion fails, the group stays listed, but its loaded data is
      // stale.
      if (this.#stored.delete(group)) this.#stopped.add(group);
      await this.#engine.storage.destroyGroup(group);
      this.#stopped.delete(group);
      this.#receivedRequests.delete(group);
      await this.tombstones.recordLease(group, 0);
      if (options.wholeGroup === true) await this.tombstones.clear(group);
    } finally {
      release();
    }
  }

  /** After a failure, the group is incomplete and has to be destroyed. */
  async seed(group: GroupId, seed: GroupSeed): Promise<void> {
    const release = await this.reserve("start", group);
    const { storage } = this.#engine;
    this.#stopped.add(group);
    await seed({
      snapshotWriter: (...args) => storage.snapshotWriter(...args),
      write: async (writes) => {
        for (const write of writes) await this.#write(write);
      },
    }).finally(release);
  }

  /** Stops all members, and refuses further reservations. */
  stop(): Promise<void>[] {
    this.#isStopping = true;
    return [...this.#occupants.values()].map((occupant) => occupant.stop());
  }

  /** Durably writes data of a group that has no running member. */
  async #write(write: GroupWrite): Promise<void> {
    const { pipeline } = this.#engine;
    pipeline.add({ written: () => {} }, 0, write, { sync: true });
    runDetached(() => pipeline.flush());
    await pipeline.barrier();
    const { failure } = this.#engine;
    if (failure !== null) throw failure;
  }
}
