/**
 * The program of the members in `main.ts`.
 *
 * @module
 */
import process from "node:process";
import { writeBackup } from "../../../../src/recovery/backup/backup_directory.ts";
import type { Database } from "../../../../src/sqlite/mod.ts";
import { serve } from "../../../support/e2e/sqlite/serve.ts";

export type Calls = ReturnType<typeof callsOf>;

function callsOf({ group }: Database) {
  return {
    async backup(file: string) {
      await writeBackup((await group.backup()).chunks(), file);
    },
    /** The highest resident memory of this process so far, in bytes. */
    peakMemory: () => 1_024 * process.resourceUsage().maxRSS,
  };
}

await serve(callsOf);
