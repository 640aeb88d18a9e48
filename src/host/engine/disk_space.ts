/**
 * Warns of a full disk before it stops the host.
 *
 * @module
 */
import { messageOf } from "../../contracts/errors.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { Storage } from "../../contracts/storage.ts";

const MIN_FREE_SHARE = 0.1;
/** On a large disk, a tenth is still plenty. */
const AMPLE_BYTES = 10 * 2 ** 30;

export function checkDiskSpace(storage: Storage): Problem[] {
  try {
    const { freeBytes = 0, totalBytes = 0 } = storage.space?.() ?? {};
    const wantedBytes = Math.min(MIN_FREE_SHARE * totalBytes, AMPLE_BYTES);
    if (freeBytes >= wantedBytes) return [];
    const [free, total] = [freeBytes, totalBytes]
      .map((bytes) => Math.floor(bytes / 2 ** 20));
    return [{
      code: "diskNearlyFull",
      message:
        `the disk has only ${free} of ${total} MiB left: free some space or enlarge it, because a full disk stops this host`,
    }];
  } catch (error) {
    return [{
      code: "diskUnmonitored",
      message: `cannot measure the free disk space: ${messageOf(error)}`,
    }];
  }
}
