/**
 * `build.ts NAME` builds `dist/NAME`, an executable that needs no runtime, and its
 * licence notices. `build.ts queue_page` bundles only the job queue's page.
 *
 * @module
 */
import { writeFileSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { describeLicenses } from "./notices.ts";
import { compile, run } from "./programs.ts";

const TARGETS = new Map<string, (name: string) => void>([
  ["kv", (name) => buildExecutable(name, "examples/kv/main.ts")],
  ["balsa", (name) => buildExecutable(name, "src/cli/main.ts")],
  ["balsa-etcd", (name) => buildExecutable(name, "contrib/etcd/main.ts")],
  ["queue_page", bundleQueuePage],
  ["queue", (name) => {
    buildExecutable(name, "examples/job_queue/main.ts", bundleQueuePage());
  }],
]);

/** Returns the path of the bundle's source map. */
function bundle(source: string, output: string, ...flags: string[]): string {
  run(process.execPath, [
    ...["bundle", "--sourcemap=external", `--output=${output}`],
    ...[...flags, source],
  ]);
  return `${output}.map`;
}

function bundleQueuePage(): string {
  const flags = ["--platform=browser", "--minify"];
  return bundle("examples/job_queue/page.ts", "dist/queue_page.js", ...flags);
}

function buildExecutable(
  name: string,
  source: string,
  ...embeddedMaps: string[]
): void {
  const path = `dist/${name}`;
  const map = bundle(source, `${path}.mjs`, "--platform=deno");
  compile(`${path}.mjs`, path);
  writeFileSync(
    `${path}.NOTICES.txt`,
    describeLicenses([map, ...embeddedMaps]),
  );
  console.log(`Built ${path}`);
}

const [name = ""] = process.argv.slice(2);
const build = TARGETS.get(name);
if (build === undefined) {
  const names = [...TARGETS.keys()].join(", ");
  console.error(`Cannot build "${name}": expected one of ${names}`);
  process.exit(2);
}
process.chdir(fileURLToPath(new URL("..", import.meta.url)));
build(name);
