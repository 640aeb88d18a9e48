/** Bundles and runs workers for workerd. */
import { assert } from "@std/assert";
import { run } from "../../../tools/programs.ts";
import { startMiniflare } from "./miniflare.ts";
import { temporaryDirectory } from "../temporary_directory.ts";

/** Returns the script of the worker in `module`, with all of its imports. */
export async function bundleWorker(module: URL): Promise<string> {
  const folder = temporaryDirectory();
  const script = `${folder}/worker.mjs`;
  const options = [
    "--quiet",
    "--platform=browser",
    "--external=cloudflare:workers",
  ];
  run(Deno.execPath(), ["bundle", ...options, "-o", script, module.pathname]);
  return await Deno.readTextFile(script);
}

/**
 * Calls `action` with a workerd process that stores its data in `folder`. The
 * script exports the Durable Object `Member`, and the worker of `one_object.ts`.
 */
export async function withDurableObject<T>(
  script: string,
  folder: string,
  action: (get: (path: string) => Promise<unknown>) => Promise<T>,
): Promise<T> {
  const miniflare = startMiniflare({
    modules: true,
    script,
    compatibilityDate: "2026-01-01",
    durableObjects: { MEMBER: { className: "Member", useSQLite: true } },
    resourcePersistencePath: `${folder}/objects`,
  });
  try {
    return await action(async (path) => {
      const response = await miniflare.dispatchFetch(`http://edge${path}`);
      const text = await response.text();
      assert(response.ok, text);
      return JSON.parse(text);
    });
  } finally {
    await miniflare.dispose();
  }
}
