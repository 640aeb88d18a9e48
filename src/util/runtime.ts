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
 * Before this version, `node:tls` accepts a peer that has merely copied a
 * certificate, and a peer can crash the process through `node:http2`.
 */
const FIRST_SAFE_DENO = "2.9.11";

/**
 * Call this before you rely on `node:tls` to verify a peer, or on `node:http2`.
 *
 * @throws {RangeError} On a version of Deno where they are unsafe.
 */
export function refuseUnsafeDeno(): void {
  const version = Reflect.get(globalThis, "Deno")?.version.deno;
  if (version?.localeCompare(FIRST_SAFE_DENO, "en", { numeric: true }) < 0) {
    throw new RangeError(
      `Cannot use TLS or HTTP/2 on Deno ${version}: it accepts forged certificates, and a peer can crash it. Upgrade to Deno ${FIRST_SAFE_DENO} or later`,
    );
  }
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
