/**
 * Provides storage on top of any ordered key-value engine with atomic commits.
 *
 * The built-in engines are {@linkcode openSqliteKv}, {@linkcode openDenoKv} and
 * {@linkcode useDurableObjectKv}. For any other engine, implement
 * {@linkcode OrderedKv}. No `node:` module is loaded until an engine opens a
 * file.
 *
 * ```ts
 * import { KvStorage, openSqliteKv } from "@balsa/raft/storage/kv";
 * import assert from "node:assert/strict";
 * import { mkdtempSync, rmSync } from "node:fs";
 * import { tmpdir } from "node:os";
 * import { join } from "node:path";
 *
 * const directory = mkdtempSync(join(tmpdir(), "balsa-"));
 * const path = join(directory, "raft.db");
 * const storage = new KvStorage({ open: () => openSqliteKv({ path }) });
 * const { groups } = await storage.open({ deployment: "orders" });
 * assert.deepEqual(groups, []);
 * await storage.close();
 * rmSync(directory, { recursive: true });
 * ```
 *
 * @module
 */
export { KvStorage, type KvStorageOptions } from "./kv_storage.ts";
export type {
  KvGuard,
  KvLimits,
  KvRow,
  OrderedKv,
  RowDelete,
  RowOperation,
  RowRange,
  RowSet,
} from "./ordered_kv.ts";
export { openDenoKv } from "./deno.ts";
export { useDurableObjectKv } from "./durable_object.ts";
export {
  openSqliteKv,
  type SqliteDatabase,
  type SqliteKvOptions,
} from "./sqlite.ts";
