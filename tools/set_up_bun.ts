/**
 * Fills `node_modules`, so that `bun test FILE` resolves the same imports as
 * Deno. Everything in it is derived from the development configuration. Deno
 * itself ignores the folder.
 *
 * @module
 */
import { mkdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import process from "node:process";
import manifest from "../deno.json" with { type: "json" };
import { OLDEST_HONO } from "./package_json.ts";
import { chooseConfig } from "./choose_config.ts";
import { bundle, run } from "./programs.ts";

/** The caller must run on Deno in the root of the repository. */
export function setUpBun(): void {
  const config = `--config=${chooseConfig()}`;
  run(process.execPath, ["install", "--node-modules-dir=auto", config]);
  // Deno does not install packages from JSR into node_modules.
  const assert = "node_modules/@std/assert/index.js";
  bundle(config, `--output=${assert}`, "tools/std_assert_probe.ts");
  // Nor does it create aliases.
  const hono4 = `.deno/hono@${OLDEST_HONO}/node_modules/hono`;
  rmSync("node_modules/hono4", { recursive: true, force: true });
  symlinkSync(hono4, "node_modules/hono4");
  linkLibrary();
}

/** Makes the library importable by name. */
function linkLibrary(): void {
  const { exports, name } = manifest;
  const folder = join("node_modules", name);
  rmSync(folder, { recursive: true, force: true });
  // Each entry point gets a link, because a link to the whole repository would
  // make node_modules contain itself.
  mkdirSync(folder, { recursive: true });
  for (const path of new Set(Object.values(exports))) {
    mkdirSync(dirname(join(folder, path)), { recursive: true });
    symlinkSync(resolve(path), join(folder, path));
  }
  const fields = { name, type: "module", exports };
  writeFileSync(join(folder, "package.json"), JSON.stringify(fields));
}
