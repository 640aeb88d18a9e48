/**
 * Detects runtime-specific features.
 *
 * @module
 */

/** Returns true in Cloudflare's runtime for Workers and Durable Objects. */
export function isWorkerd(): boolean {
  return globalThis.navigator?.userAgent === "Cloudflare-Workers";
}

/**
 * Returns a module such as `node:zlib`, if the runtime has it. An import would
 * break web bundles.
 */
export function builtinModule<Module>(id: string): Module | undefined {
  try {
    return Reflect.get(globalThis, "process")?.getBuiltinModule?.(id) as Module;
  } catch {
    // Some runtimes throw if the module does not exist.
    return undefined;
  }
}

/** Queries first, so that Deno does not prompt for an optional permission. */
export function isGranted(name: "env" | "net" | "read" | "run"): boolean {
  const deno = Reflect.get(globalThis, "Deno");
  return !deno || deno.permissions.querySync({ name }).state === "granted";
}
