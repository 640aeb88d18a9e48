/**
 * Provides a storage for any ordered key-value engine with atomic commits.
 *
 * The engines are {@linkcode openSqliteKv}, {@linkcode openDenoKv},
 * {@linkcode useDurableObjectKv} and {@linkcode MemoryKv}.
 * For any other engine, implement {@linkcode OrderedKv}. No `node:` module is
 * loaded until an engine opens a file.
 *
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { KvStorage, MemoryKv } from "@balsa/raft/storage/kv";
 *
 * const engine = new MemoryKv();
 * const storage = new KvStorage({ open: () => engine.open() });
 * const { groups } = await storage.open({ deployment: "orders" });
 * assertEquals(groups, []);
 * await storage.close();
 * ```
 *
 * @module
 */
export { KvStorage, type KvStorageOptions } from "./kv_storage.ts";
export { MemoryKv, type MemoryKvOptions } from "./memory.ts";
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
export {
  type DurableObjectKvOptions,
  useDurableObjectKv,
} from "./durable_object.ts";
export {
  openSqliteKv,
  type SqliteDatabase,
  type SqliteKvOptions,
} from "./sqlite.ts";
