/** Bundles the workers that miniflare runs in tests. */
import { run } from "../../tools/programs.ts";
import { temporaryDirectory } from "../support/temporary_directory.ts";

/** Returns the script of the worker in `module`, with all of its imports. */
export async function bundleWorker(module: URL): Promise<string> {
  const folder = temporaryDirectory();
  const script = `${folder}/worker.mjs`;
  const options = ["--quiet", "--platform=browser", "-o", script];
  run(Deno.execPath(), ["bundle", ...options, module.pathname]);
  return await Deno.readTextFile(script);
}
