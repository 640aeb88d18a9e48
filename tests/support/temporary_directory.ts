/** Temporary directories that no test has to remove. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";

/** Options of `rmSync`. On Windows, a virus scanner may hold a file for a moment. */
const REMOVE_ALL = { recursive: true, force: true, maxRetries: 10 };

const created: string[] = [];

function removeAll(): void {
  for (const path of created.splice(0)) {
    rmSync(path, REMOVE_ALL);
  }
}

// `deno test` ends each file with `unload` instead of `exit`. `bun test` sends
// neither, so tests/support/runner/runtimes.ts cleans up for it.
process.once("exit", removeAll);
globalThis.addEventListener?.("unload", removeAll);

/**
 * Creates an empty directory, which is removed when the test file or the
 * program ends.
 */
export function temporaryDirectory(): string {
  const path = mkdtempSync(join(tmpdir(), "balsa-test-"));
  created.push(path);
  return path;
}
