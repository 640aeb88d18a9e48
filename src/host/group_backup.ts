/**
 * Captures all groups of a host for one backup.
 *
 * @module
 */
import { isRaftError, RaftError } from "../contracts/errors.ts";
import type { GroupId } from "../core/types.ts";
import { inParallel } from "../util/tasks.ts";
import type { BackupOptions } from "./options.ts";
import type { AnyGroup } from "./raft_group.ts";
import { combineBackups, type GroupBackup } from "./snapshots/backup.ts";

/** Number of groups that are woken and captured at the same time. */
const MAX_PARALLEL = 16;
/** How often to capture the first group while the list keeps changing. */
const ATTEMPTS = 5;

/** A group that belongs into a backup. */
export interface BackedUpGroup {
  /** What error messages call the group. */
  readonly name: string | number;
  readonly group: GroupId;
  /** Returns this host's member, or `undefined` if it does not start in time. */
  readonly member: () => Promise<Pick<AnyGroup, "backup"> | undefined>;
}

/**
 * Captures the first group, and exactly the groups that were listed meanwhile.
 *
 * @throws {RaftError} If a group cannot be captured.
 */
export async function backUpGroups(
  first: Pick<AnyGroup, "backup">,
  list: () => readonly BackedUpGroup[],
  options: BackupOptions,
): Promise<GroupBackup> {
  const { backup, listed } = await captureList(first, list, options);
  const backups = [backup];
  const errors: unknown[] = [];
  await inParallel(listed, MAX_PARALLEL, async (one) => {
    if (errors.length > 0) return;
    await capture(one, options).then(
      (captured) => backups.push(captured),
      (error) => errors.push(error),
    );
  });
  backups.sort((one, other) => one.manifest.group - other.manifest.group);
  const all = combineBackups(backups);
  if (errors.length === 0) return all;
  all.release();
  throw errors[0];
}

async function capture(
  { member, name }: BackedUpGroup,
  options: BackupOptions,
): Promise<GroupBackup> {
  try {
    const backup = await (await member())?.backup(options);
    if (backup !== undefined) return backup;
    throw new RaftError("overloaded", "Its member does not run on this host");
  } catch (cause) {
    if (!isRaftError(cause)) throw cause;
    const action = `Cannot back up group ${JSON.stringify(name)}`;
    throw new RaftError(cause.code, `${action}: ${cause.message}`, { cause });
  }
}

/** The first group may contain the list, so both must be from the same moment. */
async function captureList(
  first: Pick<AnyGroup, "backup">,
  list: () => readonly BackedUpGroup[],
  options: BackupOptions,
): Promise<{ backup: GroupBackup; listed: readonly BackedUpGroup[] }> {
  const keyOf = (all: readonly BackedUpGroup[]) =>
    `${all.map((it) => it.group)}`;
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const before = list();
    const backup = await first.backup(options);
    const listed = list();
    if (keyOf(listed) === keyOf(before)) return { backup, listed };
    backup.release();
  }
  const message = "Cannot back up the groups: their list keeps changing";
  throw new RaftError("overloaded", message);
}
