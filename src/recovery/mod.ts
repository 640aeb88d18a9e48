/**
 * Downloads, verifies and restores backups, and recovers from a lost quorum. To
 * inspect or repair a data directory, use the command line; see `docs/runbooks/index.md`.
 *
 * @example Verify a backup before you rely on it
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { startMember } from "@balsa/raft/member";
 * import { verifyBackup } from "@balsa/raft/recovery";
 * import { mkdtempSync } from "node:fs";
 * import { writeFile } from "node:fs/promises";
 * import { tmpdir } from "node:os";
 *
 * const folder = mkdtempSync(`${tmpdir()}/balsa-`);
 * await using member = await startMember({
 *   address: "127.0.0.1:7183",
 *   members: ["127.0.0.1:7183"],
 *   directory: `${folder}/data`,
 *   machine: defineMachine({ state: {}, commands: {} })(),
 * });
 * const backup = await member.backup();
 * await writeFile(`${folder}/backup`, backup.chunks(), { mode: 0o600 });
 * console.log(await verifyBackup(`${folder}/backup`));
 * ```
 *
 * @module
 */
export type { ProgressListener } from "./groups/copy_group.ts";
export { fetchBackup, type FetchBackupOptions } from "./backup/fetch_backup.ts";
export { forceNewClusterFrom } from "./force/force_from.ts";
export type { ForceFromOptions } from "./force/force_plan.ts";
export {
  type CheckedBackup,
  restore,
  type RestoreOptions,
  type RestoreOutcome,
  verifyBackup,
} from "./restore/restore.ts";
export { ToolError } from "./tool_error.ts";
export type { BackupContents } from "../codec/backup_set.ts";
