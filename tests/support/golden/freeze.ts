/**
 * `deno task release:freeze [LABEL]`: writes the golden files of the current version.
 * A label adds another set to a version that has one.
 *
 * @module
 */
import { cpSync, existsSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import manifest from "../../../deno.json" with { type: "json" };
import { temporaryDirectory } from "../temporary_directory.ts";
import { APPS, freezeApp } from "./apps/frozen.ts";
import { ALL_APPS } from "./apps/list.ts";
import { recordNewFiles } from "./checksums.ts";
import { type Engine, ENGINES } from "./crash_program.ts";
import { CRASHES, freezeCrashes } from "./crashes.ts";
import { freezeRecoveries, RECOVERIES } from "./recoveries.ts";
import { freeze, RELEASES } from "./sample.ts";
import { MOVES, SAMPLES } from "./samples.ts";
import { SQLITE_SAMPLES } from "./sqlite_samples.ts";

const target = join(
  RELEASES,
  [manifest.version, ...process.argv.slice(2)].join("-"),
);
if (existsSync(target)) {
  throw new Error(
    `Cannot write ${target}: it exists, and the files of a release never change. Pass a label to add a set`,
  );
}
// A failure must not leave an incomplete release behind.
const folder = temporaryDirectory();
for (const sample of [...SAMPLES, ...SQLITE_SAMPLES]) {
  await freeze(sample, join(folder, sample.name));
}
await freezeRecoveries(join(folder, MOVES.name), join(folder, RECOVERIES));
for (const engine of Object.keys(ENGINES) as Engine[]) {
  await freezeCrashes(engine, join(folder, CRASHES));
}
for (const app of ALL_APPS) await freezeApp(app, join(folder, APPS));
cpSync(folder, target, { recursive: true });
recordNewFiles();
console.log(target);
