/**
 * Asks the runtime how much memory this process may use.
 *
 * @module
 */
import { builtinModule, isGranted } from "./runtime.ts";

/** In bytes. */
export interface MemoryLimits {
  /** The container's limit, or else the memory of the server. */
  readonly process: number;
  /** The limit of this thread's heap, which does not contain array buffers. */
  readonly heap: number;
}

/** Reached through `process`, so that a bundle needs no `node:` module. */
interface Runtime {
  readonly process: {
    readonly versions: { readonly bun?: string };
    constrainedMemory(): number | undefined;
    getBuiltinModule(id: "node:os"): { totalmem(): number };
    getBuiltinModule(
      id: "node:v8",
    ): { getHeapStatistics(): { readonly "heap_size_limit": number } };
  };
}

/**
 * The runtimes read the limit of the process's own cgroup (v1 or v2), but not
 * those of its ancestors.
 *
 * @throws {Error} If the runtime does not report them, or a permission is
 * missing.
 */
export function readMemoryLimits(): MemoryLimits {
  const { process } = globalThis as unknown as Runtime;
  const server = process.getBuiltinModule("node:os").totalmem();
  if (!(server > 0)) throw new Error("The runtime reports no memory");
  // Without a limit, the result is 0, `undefined` or a huge number.
  const limit = process.constrainedMemory() || readContainerLimit();
  return {
    process: Math.min(limit || Infinity, server),
    // Bun's heap has no fixed limit, and the reported one grows with it.
    heap: process.versions.bun !== undefined
      ? Infinity
      : process.getBuiltinModule("node:v8").getHeapStatistics().heap_size_limit,
  };
}

/**
 * Deno looks for a v1 limit under the path that the cgroup has on the server,
 * which a container does not mount. Reading the file requires all permissions.
 */
function readContainerLimit(): number {
  if (!isGranted("read")) return 0;
  const fs = builtinModule<{
    readFileSync(path: string, encoding: "utf8"): string;
  }>("node:fs");
  try {
    return Number(
      fs?.readFileSync("/sys/fs/cgroup/memory/memory.limit_in_bytes", "utf8"),
    );
  } catch {
    return 0;
  }
}
