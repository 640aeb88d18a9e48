/**
 * The names of scheduled backups, such as
 * `2026-11-21T110000Z-5d1c07aa-9f3b6c0e12d47a85-group3600000x48-1742.backup`.
 *
 * @module
 */
import type { LogIndex } from "../core/types.ts";

/** The parts of a name, in order. */
export interface BackupName {
  readonly atMs: number;
  /**
   * A hash of the deployment and the group. It stays the same after a new
   * bootstrap.
   */
  readonly origin: number;
  readonly historyId: string;
  /** What the schedule backs up, how often, and how many backups it keeps. */
  readonly schedule: string;
  readonly index: LogIndex;
}

const NAME =
  /^(\d{4}-\d\d-\d\dT\d\d)(\d\d)(\d\d)Z-([\da-f]{8})-([\da-f]{16})-(\w+)-(\d{1,16})\.backup$/;

export function formatBackupName(
  { atMs, historyId, index, origin, schedule }: BackupName,
): string {
  const time = new Date(atMs).toISOString().replace(/:|\.\d+/g, "");
  const hash = origin.toString(16).padStart(8, "0");
  return `${time}-${hash}-${historyId}-${schedule}-${index}.backup`;
}

/** Returns the scheduled backups among the names, newest first. */
export function parseBackupNames(
  names: readonly string[],
): (BackupName & { readonly name: string })[] {
  return names.flatMap((name) => {
    const [, hour, minute, second, ...rest] = NAME.exec(name) ?? [];
    const atMs = Date.parse(`${hour}:${minute}:${second}Z`);
    if (Number.isNaN(atMs)) return [];
    const [hash = "", historyId = "", schedule = "", index] = rest;
    const origin = parseInt(hash, 16);
    return { name, atMs, origin, historyId, schedule, index: Number(index) };
  }).sort((one, other) => other.atMs - one.atMs);
}

/**
 * Returns the last backup of an earlier and longer history of the same
 * deployment. If there is one, `name` is probably from a cluster that
 * bootstrapped itself after all disks were lost.
 */
export function findLostHistory(
  name: string,
  listNames: () => readonly string[],
): string | undefined {
  const [own] = parseBackupNames([name]);
  return own &&
    parseBackupNames(listNames()).find((backup) =>
      backup.origin === own.origin && backup.historyId !== own.historyId &&
      backup.atMs <= own.atMs && backup.index > own.index
    )?.name;
}
