/**
 * Captures all groups of a host for one backup.
 *
 * @module
 */
import { isRaftError, RaftError } from "../contracts/errors.ts";
import type { BackupOptions } from "../host/options.ts";
import { combineBackups, type GroupBackup } from "../host/snapshots/backup.ts";
import { inParallel } from "../util/tasks.ts";
import type { HostView, ListedGroup } from "./host_view.ts";

/** Number of groups that are woken and captured at the same time. */
const MAX_PARALLEL = 16;
/**
 * Maximum attempts to capture the first group while the list keeps changing.
 */
const ATTEMPTS = 5;
/** Polling interval while a new group starts. */
const POLL_MS = 50;

/** The options apply to each group. */
type Options = BackupOptions & { readonly timeoutMs: number };

/**
 * Captures the first group, and exactly the groups listed at that moment.
 *
 * @throws {RaftError} If a group cannot be captured.
 */
export async function backUpGroups(
  view: HostView,
  options: Options,
): Promise<GroupBackup> {
  const { backup, listed } = await captureList(view, options);
  const backups = [backup];
  const errors: unknown[] = [];
  await inParallel(listed, MAX_PARALLEL, async (one) => {
    if (errors.length > 0) return;
    await capture(view, one, options).then(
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
  view: HostView,
  { group, name }: ListedGroup,
  options: Options,
): Promise<GroupBackup> {
  const deadline = performance.now() + options.timeoutMs;
  try {
    for (;; await view.pause(POLL_MS)) {
      const member = view.find(group);
      if (member !== undefined) return await member.backup(options);
      if (performance.now() >= deadline) break;
    }
    throw new RaftError("overloaded", "Its member does not run on this host");
  } catch (cause) {
    if (!isRaftError(cause)) throw cause;
    const action = `Cannot back up group ${JSON.stringify(name ?? group)}`;
    throw new RaftError(cause.code, `${action}: ${cause.message}`, { cause });
  }
}

/**
 * Captures the first group together with the list of groups. They must match,
 * because the first group may store that list.
 */
async function captureList(
  view: HostView,
  options: Options,
): Promise<{ backup: GroupBackup; listed: readonly ListedGroup[] }> {
  const toKey = (all: readonly ListedGroup[]) => `${all.map((it) => it.group)}`;
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const before = view.list().slice(1);
    const backup = await view.get().backup(options);
    const listed = view.list().slice(1);
    if (toKey(listed) === toKey(before)) return { backup, listed };
    backup.release();
  }
  const message = "Cannot back up the groups: their list keeps changing";
  throw new RaftError("overloaded", message);
}
