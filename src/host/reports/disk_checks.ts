/**
 * Warns of a full disk before it stops the host, and collects the problems that
 * the storage reports itself.
 *
 * @module
 */
import { messageOf } from "../../contracts/errors.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { OpenedStorage, Storage } from "../../contracts/storage.ts";
import { privately, worded } from "../../util/phrase.ts";

const MIN_FREE_RATIO = 0.1;
/** Enough free space for any disk, even if it is less than a tenth. */
const AMPLE_BYTES = 10 * 2 ** 30;

/** Runs the checks of a storage. If one throws, the other still runs. */
export function checkDisk(
  storage: Storage,
  problems: OpenedStorage["problems"],
): Problem[] {
  return [
    ...attempt("measure the free disk space", () => checkSpace(storage)),
    ...attempt("inspect the storage", () => problems?.() ?? []),
  ];
}

function attempt(
  action: string,
  check: () => readonly Problem[],
): readonly Problem[] {
  try {
    return check();
  } catch (error) {
    const text = worded`cannot ${action}: ${privately(messageOf(error))}`;
    return [{ code: "diskUnmonitored", ...text }];
  }
}

function checkSpace(storage: Storage): Problem[] {
  const { freeBytes = 0, totalBytes = 0 } = storage.space?.() ?? {};
  const wantedBytes = Math.min(MIN_FREE_RATIO * totalBytes, AMPLE_BYTES);
  if (freeBytes >= wantedBytes) return [];
  const free = Math.floor(freeBytes / 2 ** 20);
  const total = Math.floor(totalBytes / 2 ** 20);
  return [{
    code: "diskNearlyFull",
    message:
      `the disk has only ${free} of ${total} MiB left: free some space or enlarge it, because a full disk stops this host`,
  }];
}
