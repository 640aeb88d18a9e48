/**
 * Captures all groups of a host for one backup.
 *
 * @module
 */
import { messageOf } from "../contracts/errors.ts";
import type { BackupOptions } from "../host/options.ts";
import { combineBackups, type GroupBackup } from "../host/snapshots/backup.ts";
import type { HostView, ListedGroup } from "./host_view.ts";
import { codeOf, type Problem, unavailable } from "./problem.ts";

/** Number of groups that are woken and captured at the same time. */
const MAX_PARALLEL = 16;
/** How often to capture the first group while the list keeps changing. */
const ATTEMPTS = 5;
/** Time until the next check whether a new group has started. */
const POLL_MS = 50;

/**
 * Captures the first group, and exactly the groups that were listed meanwhile.
 *
 * @throws {Problem} 503, if one of the other groups cannot be captured.
 * @throws {RaftError} If the first group cannot be captured.
 */
export async function backUpGroups(
  view: HostView,
  options: BackupOptions & { readonly timeoutMs: number },
): Promise<GroupBackup> {
  const { backup, listed } = await captureList(view, options);
  const backups = [backup];
  const capture = async ({ group, raftGroup }: ListedGroup) => {
    const deadline = performance.now() + options.timeoutMs;
    while (view.find(group)?.group !== raftGroup) {
      if (performance.now() >= deadline) {
        throw unavailable("starting", "Its member does not run on this host");
      }
      await view.pause(POLL_MS);
    }
    backups.push(await view.get(group).backup(options));
  };
  let failure: Problem | undefined;
  const next = async () => {
    while (failure === undefined) {
      const one = listed.shift();
      if (one === undefined) return;
      await capture(one).catch((error) => {
        const message = `Cannot back up group ${one.group}: ${
          messageOf(error)
        }`;
        failure ??= unavailable(codeOf(error), message);
      });
    }
  };
  await Promise.all(Array.from({ length: MAX_PARALLEL }, next));
  backups.sort((one, other) => one.manifest.group - other.manifest.group);
  const all = combineBackups(backups);
  if (failure === undefined) return all;
  all.release();
  throw failure;
}

/** The first group may contain the list, so both must be from the same moment. */
async function captureList(
  view: HostView,
  options: BackupOptions,
): Promise<{ readonly backup: GroupBackup; readonly listed: ListedGroup[] }> {
  const keyOf = (list: ListedGroup[]) => list.map((it) => it.raftGroup).join();
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const before = view.list();
    const backup = await view.get().backup(options);
    const listed = view.list();
    if (keyOf(listed) === keyOf(before)) {
      return { backup, listed: listed.slice(1) };
    }
    backup.release();
  }
  const message = "Cannot back up the groups: their list keeps changing";
  throw unavailable("overloaded", message);
}
