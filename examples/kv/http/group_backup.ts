/**
 * Captures all groups of a server for one backup.
 *
 * @module
 */
import {
  type BackupOptions,
  combineBackups,
  type GroupBackup,
} from "@balsa/raft";
import { messageOf } from "../util/exit.ts";
import { type Listed, listGroups } from "./group_list.ts";
import { noSuchGroup } from "./group_routes.ts";
import { codeOf, Problem, RETRY_AFTER_SECONDS } from "./replies.ts";
import type { KvStore } from "./store.ts";

/** Number of groups that are woken and captured at the same time. */
const MAX_PARALLEL = 16;
/** How often to capture the first group while its list keeps changing. */
const ATTEMPTS = 5;

/**
 * Captures the first group, and exactly the groups that this capture lists.
 *
 * @throws {Problem} 503, if one of the other groups cannot be captured.
 * @throws {RaftError} If the first group cannot be captured.
 */
export async function backUpGroups(
  first: KvStore,
  storeOf: (group: number) => Promise<KvStore>,
  options: BackupOptions,
): Promise<GroupBackup> {
  const { backup, listed } = await captureList(first, options);
  const backups = [backup];
  const capture = async ({ number, raftGroup }: Listed) => {
    const { group } = await storeOf(number);
    if (group.group !== raftGroup) throw noSuchGroup(`${number}`);
    backups.push(await group.backup(options));
  };
  let failure: Problem | undefined;
  const next = async () => {
    while (failure === undefined) {
      const one = listed.shift();
      if (one === undefined) return;
      await capture(one).catch((error) => {
        const message = `group ${one.number}: ${messageOf(error)}`;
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

/** Captures the first group, and returns the list that the capture contains. */
async function captureList(
  { group, machine }: KvStore,
  options: BackupOptions,
): Promise<{ readonly backup: GroupBackup; readonly listed: Listed[] }> {
  const keyOf = (list: Listed[]) => list.map((one) => one.raftGroup).join();
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const before = listGroups(machine);
    const backup = await group.backup(options);
    const listed = listGroups(machine);
    if (keyOf(listed) === keyOf(before)) return { backup, listed };
    backup.release();
  }
  throw unavailable("overloaded", "the groups: their list keeps changing");
}

function unavailable(code: string, what: string): Problem {
  return new Problem(503, code, `Cannot back up ${what}`, {
    headers: { "retry-after": RETRY_AFTER_SECONDS },
  });
}
