/**
 * Builds the playground, a standalone page of the documentation site.
 *
 * Usage: `build_playground.ts [FOLDER]`
 *
 * @module
 */
import { copyFile, mkdir } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { run } from "./programs.ts";

const VIEW = fileURLToPath(new URL("../docs/playground/view", import.meta.url));

/** Writes `index.html` and its assets. The page links to the site at `../`. */
export async function buildPlayground(outDir: string): Promise<void> {
  await mkdir(outDir, { recursive: true });
  for (const name of ["index.html", "style.css"]) {
    await copyFile(join(VIEW, name), join(outDir, name));
  }
  run(Deno.execPath(), [
    ...["bundle", "--quiet", "--platform=browser", "--minify"],
    ...["--output", join(outDir, "main.js"), join(VIEW, "main.tsx")],
  ]);
}

if (import.meta.main) await buildPlayground(Deno.args[0] ?? "dist/playground");
