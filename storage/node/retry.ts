/**
 * Waits for files that another program holds. The lock needs this too, and
 * cannot import `file_system.ts`, which imports it.
 *
 * @module
 */
import process from "node:process";
import { sleep } from "../../src/util/timers.ts";
import { errorCode } from "../common/errors.ts";

/** The backoff doubles up to this limit, for a total of about 10 s. */
const MAX_PAUSE_MS = 5_120;

/**
 * Runs a rename or removal, and retries it for about 10 s while another program
 * holds the file. The first attempt is synchronous.
 */
export async function retryWhileHeld(
  change: () => void | Promise<void>,
): Promise<void> {
  // Windows also reports a held file as a missing permission, and a directory
  // as not empty until its deleted files are closed.
  const codes = process.platform === "win32"
    ? ["EBUSY", "EPERM", "EACCES", "ENOTEMPTY"]
    : ["EBUSY"];
  for (let pauseMs = 5;; pauseMs *= 2) {
    try {
      return await change();
    } catch (error) {
      const isHeld = codes.includes(errorCode(error) ?? "");
      if (!isHeld || pauseMs > MAX_PAUSE_MS) throw error;
    }
    await sleep(pauseMs);
  }
}
