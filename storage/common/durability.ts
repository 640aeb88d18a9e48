/**
 * Detects platforms where a flush does not survive a power failure (H129).
 *
 * @module
 */

/**
 * On macOS, only `F_FULLFSYNC` empties the disk's cache. Deno and Node use it
 * for files and SQLite, but Bun does not.
 */
export function isFlushDurable(
  { usesFullSync = !("Bun" in globalThis) } = {},
): boolean {
  // Workers load this module too, and have no `node:process`.
  const platform = Reflect.get(globalThis, "process")?.platform;
  return platform !== "darwin" || usesFullSync;
}
