/**
 * Tools for the data directories of `storage/wal` and for backups. They
 * inspect, verify and recover data. Each tool is a function with a typed
 * result. The command line `@balsa/raft/cli` runs the same tools; see
 * `docs/runbooks/index.md`.
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { mkdtempSync, rmSync } from "node:fs";
 * import { tmpdir } from "node:os";
 * import { join } from "node:path";
 * import { WalStorage } from "@balsa/raft/storage/wal";
 * import { inspect } from "@balsa/raft/tools";
 *
 * const directory = mkdtempSync(join(tmpdir(), "balsa-"));
 * const storage = new WalStorage({ directory });
 * await storage.open({ deployment: "orders" });
 * // This works while the directory is in use.
 * const { deployment, groups } = await inspect(directory);
 * assertEquals([deployment, groups], ["orders", []]);
 * await storage.close();
 * rmSync(directory, { recursive: true });
 * ```
 *
 * @module
 */
export type { Problem } from "./check_segment.ts";
export type { ProgressListener } from "./copy_group.ts";
export { dump, type DumpedEntry, type DumpOptions } from "./dump.ts";
export { fetchBackup, type FetchBackupOptions } from "./fetch_backup.ts";
export { fetchWithCa, type FetchWithCaOptions } from "./fetch_with_ca.ts";
export {
  type ForcedGroup,
  type ForcedGroupPlan,
  forceNewCluster,
  type ForceOptions,
  type ForceOutcome,
  type ForcePlan,
  planForceNewCluster,
} from "./force_new_cluster.ts";
export {
  type FileInspection,
  type GroupInspection,
  inspect,
  type Inspection,
  type SnapshotInspection,
} from "./inspect.ts";
export {
  planRepair,
  repair,
  type RepairOutcome,
  type RepairPlan,
  type SavedGroup,
} from "./repair.ts";
export {
  type CheckedBackup,
  restore,
  type RestoreOptions,
  type RestoreOutcome,
  verifyBackup,
} from "./restore.ts";
export { type DirectoryHealth, type Verification, verify } from "./verify.ts";
export { ToolError } from "./tool_error.ts";
export type { DroppedData } from "./salvage.ts";
export type { BackupContents } from "../../src/codec/backup_set.ts";
