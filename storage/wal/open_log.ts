/**
 * Opens a data directory: its lock, its log and its snapshots.
 *
 * @module
 */
import type { OpenResult } from "../common/lifecycle.ts";
import { tailBytesPerGroup } from "../common/options.ts";
import type {
  StorageObserver,
  StorageRepair,
} from "../../src/contracts/storage.ts";
import { isRaftError } from "../../src/contracts/errors.ts";
import type {
  Entry,
  GroupId,
  LogIndex,
  SnapshotMeta,
} from "../../src/core/types.ts";
import { AcceptedGroups } from "./accepted_groups.ts";
import { Compactor } from "./compaction.ts";
import { openDirectory } from "./directory.ts";
import type { GroupState, GroupTable } from "./groups.ts";
import { identityPath } from "./identity.ts";
import { segmentPath } from "./segment.ts";
import { SealedSegments } from "./sealed_segments.ts";
import type { DirectoryLock } from "../node/lock.ts";
import { LogWriter } from "./log_writer.ts";
import type { WalSettings } from "./options.ts";
import type { ReadSource, RecordSource } from "./reader.ts";
import { type RecoveredLog, recoverLog } from "./recovery.ts";
import { SegmentIndexer } from "./segment_indexer.ts";
import { chooseSnapshot, type SnapshotChoice } from "./snapshot_choice.ts";
import type { StoredSnapshotFile } from "./snapshots/snapshot_file.ts";
import { SnapshotStore } from "./snapshots/store.ts";
import { readTails } from "./tail_reader.ts";

/** The parts of an open log. */
export interface OpenLog {
  readonly lock: DirectoryLock;
  readonly writer: LogWriter;
  /** State of the groups according to the written frames. */
  readonly groups: GroupTable;
  /** State of the groups, including changes that are not written yet. */
  readonly accepted: AcceptedGroups;
  readonly source: ReadSource;
  readonly store: SnapshotStore;
  readonly compactor: Compactor;
  readonly indexer: SegmentIndexer;
}

/**
 * Opens a directory for a deployment.
 *
 * @throws {RaftError} `locked`, `identityMismatch`, `corrupt`,
 * `unsupportedFormat`. The stored data is then unchanged. Errors of the file
 * system pass through.
 */
export async function openLog(
  settings: WalSettings,
  deployment: string,
  observer: StorageObserver,
): Promise<OpenResult<OpenLog>> {
  const { lock, ...owner } = await openDirectory({ ...settings, deployment });
  try {
    return await openLocked(settings, { ...owner, lock, observer });
  } catch (error) {
    await lock.release();
    throw error;
  }
}

/** Closes all parts in order. Never rejects. */
export async function closeLog(log: OpenLog): Promise<void> {
  await log.compactor.close();
  await log.store.close();
  await log.writer.close();
  await log.accepted.close();
  await log.indexer.close();
  // If this fails, the lock is released when the process exits.
  await log.lock.release().catch(() => {});
}

/**
 * Drops the entries of a group up to and including `through`. Does nothing if
 * they are already dropped. Resolves when the removal is durable.
 *
 * @throws {RangeError} If `through` is after the group's current snapshot.
 */
export function compactLog(
  { accepted, writer }: Pick<OpenLog, "accepted" | "writer">,
  group: GroupId,
  through: LogIndex,
): Promise<void> {
  return writer.append(
    [{ group }],
    (builder) => accepted.compact(group, through, builder),
  );
}

async function openLocked(
  settings: WalSettings,
  owner: Pick<RecordSource, "identity" | "recordSeed"> & {
    readonly lock: DirectoryLock;
    readonly observer: StorageObserver;
  },
): Promise<OpenResult<OpenLog>> {
  const { directory, fileSystem, retainSnapshots } = settings;
  const place = { fileSystem, directory, identity: owner.identity };
  const store = new SnapshotStore({ ...place, retain: retainSnapshots });
  const choices = new SnapshotChoices(store, directory);
  let tails = new Map<GroupId, Entry[]>();
  const recovered = await recoverLog(place, async (groups) => {
    await choices.choose(groups);
    // Recovery reads only the indexes of sealed segments. Reading the newest
    // entries now reveals damage before any file of the group is modified.
    const source = { ...place, recordSeed: owner.recordSeed };
    const states = groups.list();
    const maxBytes = tailBytesPerGroup(settings.tailBytes, states.length);
    const snapshotOf = (state: GroupState) => choices.of(state).index;
    tails = await readTails(source, states, maxBytes, snapshotOf);
  });
  const log = assemble(settings, {
    ...owner,
    ...place,
    store,
    recovered,
  });
  try {
    const repairs = [
      ...recovered.repairs,
      ...await choices.apply(log),
    ];
    const groups = log.groups.list().map((state) => {
      const tail = tails.get(state.group) ?? [];
      return { ...log.accepted.add(state, choices.of(state)), tail };
    });
    const remaining = choices.orphans.filter((group) =>
      log.accepted.isRemaining(group)
    );
    const opened = {
      storageId: owner.identity.storageId,
      path: directory,
      groups,
      repairs,
      problems: () => fileSystem.checkPermissions?.(directory) ?? [],
      ...remaining.length > 0 && { remaining },
    };
    // A killed process may have left segments to delete.
    log.compactor.nudge();
    return { parts: log, opened };
  } catch (error) {
    await log.writer.abandon();
    await log.indexer.close();
    throw error;
  }
}

function assemble(
  settings: WalSettings,
  parts: RecordSource & {
    readonly lock: DirectoryLock;
    readonly observer: StorageObserver;
    readonly store: SnapshotStore;
    readonly recovered: RecoveredLog;
  },
): OpenLog {
  const { lock, observer, store, recovered, recordSeed, ...place } = parts;
  const { groups } = recovered;
  const segments = new SealedSegments(
    recovered.sealed,
    () => compactor.nudge(),
  );
  const source: ReadSource = {
    ...place,
    recordSeed,
    hold: (held) => segments.hold(held),
  };
  const writer: LogWriter = new LogWriter(recovered, {
    ...settings,
    place,
    recordSeed,
    lock,
    *neededFiles() {
      yield identityPath(place.directory);
      for (const { sequence } of segments.sealed) {
        const mayBeDeleted = sequence === segments.sealed[0]?.sequence &&
          groups.live.recordsIn(sequence) === 0;
        if (!mayBeDeleted) yield segmentPath(place.directory, sequence);
      }
      yield* accepted.currentSnapshotFiles();
    },
    onFailure: (error) => observer.failed(error),
  });
  const compactor = new Compactor({
    ...settings,
    source,
    groups,
    segments,
    writer,
    compact: (group, through) =>
      compactLog({ accepted, writer }, group, through),
    onDamage: (damage) => observer.damaged(damage),
  });
  writer.observe(compactor);
  const indexer = new SegmentIndexer({
    place,
    pending: recovered.pendingIndexes,
    onFailure: (error) => writer.fail(error),
  });
  writer.observe(indexer);
  const accepted = new AcceptedGroups({
    store,
    retain: settings.retainSnapshots,
    settled: () => writer.flush(),
  });
  return { lock, writer, groups, accepted, source, store, compactor, indexer };
}

/** Decides which of the stored snapshots to use, keep and remove. */
class SnapshotChoices {
  readonly #store: SnapshotStore;
  readonly #directory: string;
  readonly #choices = new Map<GroupId, SnapshotChoice>();
  /** Groups that have snapshot files, but do not exist in the log. */
  readonly orphans: GroupId[] = [];

  constructor(store: SnapshotStore, directory: string) {
    this.#store = store;
    this.#directory = directory;
  }

  /** Returns the snapshot that a group uses. */
  of({ group, snapshot }: GroupState): SnapshotMeta {
    return this.#choices.get(group)?.meta ?? snapshot;
  }

  /**
   * Chooses the snapshots of all groups, but does not change any files. Marks a
   * group as damaged if it needs a damaged or missing snapshot.
   */
  async choose(groups: GroupTable): Promise<void> {
    const found = await this.#store.open();
    for (const state of groups.list()) {
      const files: readonly StoredSnapshotFile[] = found.get(state.group) ?? [];
      try {
        const choice = chooseSnapshot(state, files, this.#directory);
        this.#choices.set(state.group, choice);
      } catch (error) {
        if (!isRaftError(error)) throw error;
        state.damage = error;
      }
    }
    for (const group of found.keys()) {
      if (groups.get(group) === undefined) this.orphans.push(group);
    }
  }

  /**
   * Removes unwanted snapshots and renames damaged ones. Returns the repairs.
   * Keeps all snapshots of damaged groups, because `repair` may need them.
   */
  async apply(
    { accepted, groups }: Pick<OpenLog, "accepted" | "groups">,
  ): Promise<StorageRepair[]> {
    const repairs: StorageRepair[] = [];
    for (const [group, { damaged, unwanted }] of this.#choices) {
      if (groups.get(group)?.damage !== undefined) continue;
      for (const file of unwanted) await this.#store.remove(file);
      for (const file of damaged) {
        await this.#store.quarantine(file);
        const offset = file.problem.offset ?? 0;
        repairs.push({ type: "damagedSnapshot", file: file.path, offset });
      }
    }
    // A killed process may have left snapshot files of groups that it had
    // destroyed. If they cannot be removed, only these groups are affected.
    for (const group of this.orphans) {
      await accepted.end(group, Promise.resolve()).catch(() => {});
    }
    if (this.#store.failure !== undefined) throw this.#store.failure;
    this.#store.sweep();
    return repairs;
  }
}
