/**
 * Finds the usable data in a damaged directory: for each group, the newest
 * intact snapshot and the intact entries that continue it. The search uses an
 * in-memory view and does not change the disk.
 *
 * @module
 */
import type { GroupState } from "../../../storage/wal/groups.ts";
import { readEntries, type ReadSource } from "../../../storage/wal/reader.ts";
import { SnapshotStore } from "../../../storage/wal/snapshots/store.ts";
import {
  describeInterruption,
  parseHostRecord,
  type RecoveryRecord,
  TOMBSTONE_GROUP,
} from "../../codec/host_records.ts";
import {
  MINOR_RELEASE,
  refuseLongRollback,
} from "../../codec/minor_release.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type { Storage, StoredGroup } from "../../contracts/storage.ts";
import {
  EMPTY_CONF,
  type Entry,
  INITIAL_HARD_STATE,
  type LogIndex,
  type MemberId,
} from "../../core/types.ts";
import { hasRunSinceRecovery } from "../../rsm/restore_group.ts";
import type { GroupTrace, GroupTraces } from "../inspect/check_segment.ts";
import type { GroupSource } from "../groups/copy_group.ts";
import { type DirectoryOwner, openFrozen } from "../files/data_directory.ts";
import { streamEntries } from "../groups/source.ts";
import { FrozenFileSystem } from "../files/frozen_file_system.ts";
import { LogReplay } from "../inspect/replay.ts";
import { ToolError } from "../tool_error.ts";
import { type Verification, verifyOnce } from "../inspect/verify.ts";

/** Data that cannot be read. */
export interface DroppedData {
  /** Path of the file. */
  readonly file: string;
  /** Position in the file where the damage starts, in bytes. */
  readonly offset: number;
  /** Reason why the data cannot be read. */
  readonly why: string;
}

/** The readable part of a directory. */
interface Readable {
  readonly owner: DirectoryOwner;
  /** The readable part of each group. */
  readonly groups: readonly GroupSource[];
  /** Empty if all required data can be read. */
  readonly dropped: readonly DroppedData[];
}

/** The readable part of a directory, and what is known about the rest. */
export interface Salvage extends Readable {
  readonly verification: Verification;
  readonly traces: GroupTraces;
  readonly replay: LogReplay;
}

/**
 * Checks all files and finds the readable part of each group.
 *
 * @param cleanup Closes the sources of the groups when it is disposed of.
 * @throws {ToolError} If the directory has lost its identity, if its recovery was
 *   interrupted, or if opening fails for another reason than damage.
 */
export async function salvage(
  directory: string,
  cleanup: AsyncDisposableStack,
): Promise<Salvage> {
  const replay = new LogReplay();
  // No `heldBy`: any lock on the directory is our own.
  const { found, owner, traces } = await verifyOnce(directory, { replay });
  const view = new FrozenFileSystem();
  const unreadable = view.unreadable = new Map();
  const readable = await open(directory, view, cleanup).catch(async (error) => {
    if (!isRaftError(error)) throw error;
    if (error.code !== "corrupt") {
      throw new ToolError(
        `Cannot repair "${directory}": ${error.code}: ${error.message}`,
      );
    }
    if (owner === undefined) {
      throw new ToolError(
        `Cannot repair "${directory}": neither the identity file nor any segment has a valid header`,
      );
    }
    const log = toReadSource(directory, view, owner);
    const store = new SnapshotStore(log);
    cleanup.defer(() => store.close());
    const { file = "", offset = 0, message: why } = error;
    const groups = await rebuild(log, store, { replay, traces });
    return { owner, groups, dropped: [{ file, offset, why }] };
  });
  const dropped = [...readable.dropped, ...unreadable.values()];
  const log = toReadSource(directory, view, readable.owner);
  const members = readable.groups.filter(({ stored }) =>
    stored.group !== TOMBSTONE_GROUP
  );
  const { entries, recovery } = await hostRecords(log, replay);
  // If a member has run since the recovery, then the recovery did finish, and
  // the damage has destroyed the record that says so.
  if (recovery?.isFinished === false && !await hasAnyRun(members)) {
    throw new ToolError(
      `Cannot repair "${directory}": ${describeInterruption(recovery)}`,
    );
  }
  const groups = [...members, ...toHostLog(entries)];
  return { ...readable, groups, dropped, replay, traces, verification: found };
}

async function hasAnyRun(groups: readonly GroupSource[]): Promise<boolean> {
  for (const { storage, stored } of groups) {
    if (await hasRunSinceRecovery(storage, stored)) return true;
  }
  return false;
}

function toReadSource(
  directory: string,
  fileSystem: FrozenFileSystem,
  identity: DirectoryOwner,
): ReadSource {
  const { recordSeed } = identity;
  return { fileSystem, directory, identity, recordSeed, hold: () => () => {} };
}

/**
 * Returns the intact entries of the host's own log. They do not depend on each
 * other, so they are renumbered to close any gaps. The record that starts a
 * recovery is omitted, because without its end record it would let a restore
 * overwrite the data. `recovery` is the last intact start or end record.
 */
async function hostRecords(
  log: ReadSource,
  replay: LogReplay,
): Promise<{ entries: Entry[]; recovery: RecoveryRecord | undefined }> {
  const replayed = replay.groups.find(({ group }) => group === TOMBSTONE_GROUP);
  const entries: Entry[] = [];
  let recovery: RecoveryRecord | undefined;
  let release = MINOR_RELEASE;
  let next = 1;
  for (const state of replayed?.fragments() ?? []) {
    const from = Math.max(next, state.firstIndex);
    const range = { from, through: state.lastIndex, maxBytes: Infinity };
    for (const entry of await readEntries(log, state, range)) {
      next = entry.index + 1;
      const record = parseHostRecord(entry);
      if ("release" in record) release = record.release;
      if ("source" in record) {
        recovery = record;
        if (!record.isFinished) continue;
      }
      entries.push({ ...entry, index: entries.length + 1 });
    }
  }
  refuseLongRollback(release);
  return { entries, recovery };
}

function toHostLog(entries: readonly Entry[]): GroupSource[] {
  if (entries.length === 0) return [];
  const stored = {
    group: TOMBSTONE_GROUP,
    id: 1,
    hardState: INITIAL_HARD_STATE,
    snapshot: { index: 0, term: 0, conf: EMPTY_CONF },
    firstIndex: 1,
    lastIndex: entries.length,
    prevTerm: 0,
    termRuns: [{ term: 1, firstIndex: 1 }],
    tail: [],
  };
  const storage: GroupSource["storage"] = {
    read: ({ from }) => Promise.resolve(entries.slice(from - 1)),
    snapshotReader: () => Promise.resolve(undefined),
  };
  return [{ storage, stored }];
}

/** Returns the id of this host's member. `undefined` if it is unknown. */
export function findMemberId(
  trace: GroupTrace | null | undefined,
  { storageId }: Pick<DirectoryOwner, "storageId">,
): MemberId | undefined {
  const registered = trace?.conf?.conf.storageIds ?? [];
  return trace?.id ??
    registered.find((member) => member.storageId === storageId)?.id;
}

/** Reads a log that does not open, from its intact records and snapshots. */
async function rebuild(
  log: ReadSource,
  store: SnapshotStore,
  { replay, traces }: Pick<Salvage, "replay" | "traces">,
): Promise<GroupSource[]> {
  const snapshots = await store.open();
  return replay.groups.flatMap((replayed): GroupSource[] => {
    const { group } = replayed;
    const id = replayed.id ?? findMemberId(traces.get(group), log.identity);
    const file = snapshots.get(group)?.find((snapshot) =>
      snapshot.state === "whole"
    );
    const state = id === undefined
      ? undefined
      : replayed.finish(id, file?.meta);
    if (state === undefined) return [];
    const storage: GroupSource["storage"] = {
      read: (range) => readEntries(log, state, range),
      snapshotReader: () => Promise.resolve(file && store.reader(file)),
    };
    return [{ storage, stored: describeGroup(state) }];
  });
}

function describeGroup(state: GroupState): StoredGroup {
  const { conf, group, hardState, id, snapshot } = state;
  const { firstIndex, lastIndex, prevTerm, termRuns } = state;
  const bounds = { firstIndex, lastIndex, prevTerm, termRuns };
  return { group, id, hardState, conf, snapshot, ...bounds, tail: [] };
}

/**
 * Salvages a log that still opens, in which only entry payloads can be damaged.
 * Reads every group and cuts it at its first unreadable entry. This may find
 * more damage than opening the log, which does not read all entries.
 */
async function open(
  directory: string,
  view: FrozenFileSystem,
  cleanup: AsyncDisposableStack,
): Promise<Readable> {
  const log = cleanup.use(await openFrozen(directory, view));
  const { opened, owner, storage } = log;
  const groups: GroupSource[] = [];
  const dropped: DroppedData[] = [];
  for (const stored of opened.groups) {
    // The snapshot replaces the entries up to its index, even damaged ones.
    const from = Math.max(stored.firstIndex, stored.snapshot.index + 1);
    let lastIndex = from - 1;
    try {
      for await (const { index } of streamEntries(storage, stored, { from })) {
        lastIndex = index;
      }
    } catch (error) {
      if (!isRaftError(error, "corrupt")) throw error;
      const { file = "", offset = 0, message: why } = error;
      // The failed batch may have included intact entries before the damage.
      lastIndex = await readOneByOne(storage, stored, lastIndex);
      dropped.push({ file, offset, why });
    }
    const commit = Math.min(stored.hardState.commit, lastIndex);
    const hardState = { ...stored.hardState, commit };
    groups.push({ storage, stored: { ...stored, hardState, lastIndex } });
  }
  return { owner, groups, dropped };
}

async function readOneByOne(
  storage: Pick<Storage, "read">,
  { group, lastIndex }: StoredGroup,
  after: LogIndex,
): Promise<LogIndex> {
  for (let index = after + 1; index <= lastIndex; index++) {
    try {
      const range = { group, from: index, through: index, maxBytes: 1 };
      await storage.read(range);
    } catch (error) {
      if (!isRaftError(error, "corrupt")) throw error;
      return index - 1;
    }
  }
  return lastIndex;
}
