/**
 * `deno task check [NAME…]`: runs the static checks and the code blocks of the
 * documentation, or only the named checks.
 *
 * @module
 */
import { globSync, readFileSync } from "node:fs";
import process from "node:process";
import { chooseConfig } from "../../../tools/choose_config.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { writeCodeBlocks } from "./code_blocks.ts";
import { CORES, denoRun, finish, refuse, runJobs } from "./jobs.ts";
import { readPublishCommand } from "../publish_command.ts";

const deno = process.execPath;
const config = `--config=${chooseConfig()}`;

/** The DOM's types are global, so these are checked separately. */
const PAGES = ["docs/playground/view/main.tsx", "examples/job_queue/page.ts"];
/** Marks a test whose subject is a type. Unchecked, it would assert nothing. */
const TYPE_ASSERTION = /@ts-(?:check|expect-error)\b/;

function findFiles(pattern: string): string[] {
  return globSync(pattern, { exclude: ["**/node_modules"] })
    .map((path) => path.replaceAll("\\", "/"));
}

const examples = findFiles("examples/**/*.ts")
  .filter((path) => !PAGES.includes(path));
const contrib = findFiles("contrib/**/*.ts")
  .filter((path) => !path.includes("/tests/"));
const typeTests = findFiles("{tests,contrib/*/tests}/**/*.ts")
  .filter((path) => TYPE_ASSERTION.test(readFileSync(path, "utf8")));
const codeBlocks = writeCodeBlocks();

const DRY_RUN = ["--dry-run", "--allow-dirty", "--no-check"];

/** The slowest come first, so that the cores finish together. */
const CHECKS: Readonly<Record<string, readonly string[]>> = {
  "types": [
    ...[deno, "check", "-q", config, "mod.ts", "src", "storage", "transports"],
    ...["tools", "bench", ...contrib, ...examples, ...typeTests],
    ...[...findFiles("docs/*/*.ts"), codeBlocks],
  ],
  "docs:examples": [deno, "test", "-A", "--no-check", config, codeBlocks],
  "lint": [deno, "lint"],
  // CI never loads these files. Bundling finds the imports that have gone stale.
  "imports": [
    ...[
      deno,
      "bundle",
      "-q",
      config,
      "--packages=external",
      "--code-splitting",
    ],
    `--outdir=${temporaryDirectory()}`,
    ...findFiles("{tests,contrib/*/tests}/verify/**/*.ts"),
  ],
  // `types` has checked the same files.
  "publish": [...readPublishCommand(), ...DRY_RUN],
  "types:pages": [deno, "check", ...PAGES],
  // This configuration declares no runtime's API.
  "types:core": [deno, "check", "--config=tools/core.json", "src/core/mod.ts"],
  "docs:reference": denoRun("tools/reference/main.ts", "--check"),
  "docs:etcd": denoRun("contrib/etcd/docs/generate.ts", "--check"),
  "docs:figures": denoRun("bench/headlines.ts", "--check"),
  "package": denoRun("tools/package_json.ts", "--check"),
  "docs:lint": denoRun("tools/doc_lint.ts"),
  "regexps": [deno, "test", "-A", "--no-check", config, "tools/regexp_lint.ts"],
  "format": [deno, "fmt", "--check"],
};

const known = Object.keys(CHECKS);
const names = process.argv.length > 2 ? process.argv.slice(2) : known;
const jobs = names.map((name) => ({
  name,
  command: CHECKS[name] ??
    refuse(`Cannot check "${name}": expected ${known.toSorted().join(", ")}`),
}));
finish(await runJobs(jobs, CORES));
