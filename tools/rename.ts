/**
 * Publishes a file or folder that a tool has just written.
 *
 * @module
 */
import { renameSync } from "node:fs";
import process from "node:process";

const ATTEMPTS = process.platform === "win32" ? 50 : 1;
const PAUSE_MS = 100;

/** Like `renameSync`, but waits while a virus scanner on Windows holds a file. */
export function renameWhenFree(from: string, to: string): void {
  for (let attempt = 1;; attempt++) {
    try {
      return renameSync(from, to);
    } catch (error) {
      if (attempt === ATTEMPTS) throw error;
    }
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, PAUSE_MS);
  }
}
