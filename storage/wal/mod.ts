/**
 * Provides file-based storage: one write-ahead log for all groups of a host.
 *
 * ```ts
 * import { WalStorage } from "@balsa/raft/storage/wal";
 * import assert from "node:assert/strict";
 * import { mkdtempSync, rmSync } from "node:fs";
 * import { tmpdir } from "node:os";
 * import { join } from "node:path";
 *
 * const directory = mkdtempSync(join(tmpdir(), "balsa-"));
 * const storage = new WalStorage({ directory });
 * const { groups } = await storage.open({ deployment: "orders" });
 * assert.deepEqual(groups, []);
 * await storage.close();
 * rmSync(directory, { recursive: true });
 * ```
 *
 * @module
 */
export { WalStorage } from "./wal.ts";
export type { WalStorageOptions } from "./options.ts";
export type { FlushMode } from "./log_tail.ts";
