/**
 * `deno task release:freeze`: writes the golden files of the current version.
 *
 * @module
 */
import { cpSync, existsSync } from "node:fs";
import { join } from "node:path";
import manifest from "../../../deno.json" with { type: "json" };
import { temporaryDirectory } from "../temporary_directory.ts";
import { freezeRecoveries, RECOVERIES } from "./recoveries.ts";
import { freeze, RELEASES } from "./sample.ts";
import { MOVES, SAMPLES } from "./samples.ts";
import { SQLITE_SAMPLES } from "./sqlite_samples.ts";

const target = join(RELEASES, manifest.version);
if (existsSync(target)) {
  throw new Error(
    `Cannot write ${target}: it exists, and the files of a release never change`,
  );
}
// A failure must not leave an incomplete release behind.
const folder = temporaryDirectory();
for (const sample of [...SAMPLES, ...SQLITE_SAMPLES]) {
  await freeze(sample, join(folder, sample.name));
}
await freezeRecoveries(join(folder, MOVES.name), join(folder, RECOVERIES));
cpSync(folder, target, { recursive: true });
console.log(target);
