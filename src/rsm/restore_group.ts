/**
 * Writes the first records of a group that begins with existing data, for the
 * recovery tools and the test cluster.
 *
 * @module
 */
import type { BackupReader } from "../codec/backup_format.ts";
import { SnapshotFrameReader } from "../codec/snapshot_frames.ts";
import type { Storage, StoredGroup } from "../contracts/storage.ts";
import {
  type ConfState,
  EMPTY_CONF,
  type Entry,
  type GroupId,
  type MemberId,
  type SnapshotMeta,
  type Term,
} from "../core/types.ts";
import { encodeControlEntry, isSkipEntry } from "./control_entries.ts";
import { countSkipped } from "../codec/recovery_term.ts";
import {
  readSessions,
  sessionFrames,
  type SessionSection,
} from "./session_snapshot.ts";

/** Where and how a group is restored. */
interface RestoreTarget {
  readonly storage: Pick<Storage, "write" | "snapshotWriter">;
  readonly group: GroupId;
  readonly id: MemberId;
  readonly conf: ConfState;
  /** The term of the skip entry, above that of the backup. */
  readonly firstTerm: Term;
  /** See `SkipEntry`. */
  readonly dropsTimers?: boolean;
}

export async function restoreGroup(
  reader: Pick<BackupReader, "chunks" | "manifest">,
  { conf, dropsTimers, firstTerm, group, id, storage }: RestoreTarget,
  progress?: (doneBytes: number) => void,
): Promise<void> {
  const { index, term } = reader.manifest;
  // Members that are restored separately may skip different counts. Raft detects
  // conflicts only by term, so the term must determine the count.
  const skip = skipEntry(
    { index, term: firstTerm },
    countSkipped(term, firstTerm),
    dropsTimers,
  );
  const chunks = reader.chunks();
  if (index === 0) {
    // A stale backup can contain a group that has applied nothing yet.
    await createGroup(storage, { group, id, conf });
    for await (const _ of chunks);
  } else {
    await createGroup(storage, { group, id, conf: EMPTY_CONF });
    const meta = { index, term, conf };
    await installSnapshot(storage, { group, meta, chunks }, progress);
  }
  const hardState = { term: firstTerm, vote: null, commit: index };
  await storage.write([{ group, hardState, entries: [skip] }]);
}

/**
 * Removes the fence from a snapshot that a new group starts from. The returned
 * `section` keeps the fence. Lifting it with a log entry would not work,
 * because the group would look fenced during each replay.
 *
 * @param groupName Replaces the name in the snapshot, see `NameEntry`.
 */
export async function liftFence(
  snapshot: AsyncIterable<Uint8Array>,
  groupName?: string,
): Promise<Pick<BackupReader, "chunks"> & { section: SessionSection }> {
  const frames = new SnapshotFrameReader(snapshot);
  const section = await readSessions(frames);
  async function* chunks() {
    yield* sessionFrames({ ...section, fence: undefined, groupName });
    yield* frames.rest();
  }
  return { chunks, section };
}

/** Creates a group with an empty log. */
export async function createGroup(
  storage: Pick<Storage, "write">,
  { group, id, conf }: Pick<RestoreTarget, "group" | "id" | "conf">,
): Promise<void> {
  const snapshot = { index: 0, term: 0, conf };
  await storage.write([{
    group,
    create: { id, snapshot },
    hardState: { term: 0, vote: null, commit: 0 },
    entries: [],
  }]);
}

/**
 * Creates the entry after `index`. It tells the state machine to skip `count`
 * revisions.
 */
export function skipEntry(
  { index, term }: Pick<Entry, "index" | "term">,
  count: number,
  dropsTimers = false,
): Entry {
  const data = encodeControlEntry({ type: "skip", count, dropsTimers });
  return { type: "command", term, index: index + 1, data };
}

/**
 * Returns true if a member has taken part in its group since a recovery wrote it.
 * A recovery stores no vote, stores the term last, and ends with a skip entry.
 */
export async function hasRunSinceRecovery(
  storage: Pick<Storage, "read">,
  { firstIndex, group, hardState, lastIndex }: StoredGroup,
): Promise<boolean> {
  if (hardState.term === 0) return false;
  if (hardState.vote !== null || lastIndex < firstIndex) return true;
  const range = { group, from: lastIndex, through: lastIndex, maxBytes: 1 };
  const [last] = await storage.read(range);
  return last?.type !== "command" || !isSkipEntry(last.data);
}

/** Stores a snapshot and starts the group's log after it. */
export async function installSnapshot(
  storage: Pick<Storage, "write" | "snapshotWriter">,
  { group, meta, chunks }: {
    readonly group: number;
    readonly meta: SnapshotMeta;
    readonly chunks: AsyncIterable<Uint8Array>;
  },
  progress?: (doneBytes: number) => void,
): Promise<void> {
  const writer = await storage.snapshotWriter(group, meta);
  let done = 0;
  try {
    for await (const chunk of chunks) {
      await writer.write(chunk);
      done += chunk.length;
      progress?.(done);
    }
    await writer.commit();
  } finally {
    await writer.abort();
  }
  await storage.write([{ group, snapshot: meta, entries: [] }]);
}
