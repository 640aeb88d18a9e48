/** Follows the quick start's installation in a project outside the checkout. */
import { execFileSync } from "node:child_process";
import { cpSync, readFileSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import process from "node:process";
import { readEntryPoints } from "../../../../tools/packages.ts";
import { freePorts } from "../../ports.ts";
import { present } from "../../present.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";

const GIT_SETTINGS = [
  "user.name=Test",
  "user.email=test@example.com",
  "commit.gpgSign=false",
  "core.compression=0",
  "gc.auto=0",
].flatMap((setting) => ["-c", setting]);

const QUICK_START = "docs/getting-started/quick-start.md";

type Manager = "Bun" | "npm" | "pnpm";

let repository: string | undefined;
let tarball: string | undefined;

/** Returns the path of a repository that also has the uncommitted changes. */
export function commitWorkingTree(): string {
  if (repository !== undefined) return repository;
  const folder = temporaryDirectory();
  execFileSync("git", ["init", "--quiet", "--bare", folder]);
  const git = [`--git-dir=${folder}`, "--work-tree=.", ...GIT_SETTINGS];
  execFileSync("git", [...git, "add", "--all"]);
  execFileSync("git", [...git, "commit", "-qm", "Test", "--no-verify"]);
  return repository = folder;
}

/** Puts the quick start's build of the package in a project, and returns its path. */
export function vendorPackage(project: string): string {
  const command = findBlock("", "PROJECT")
    .replace("PROJECT", temporaryDirectory());
  tarball ??= execFileSync("sh", ["-c", command], { encoding: "utf8" }).trim();
  const path = join(project, "vendor", basename(tarball));
  cpSync(tarball, path);
  return path;
}

/** Returns the commands that link the clone, or install the vendored package. */
export function installCommands(tab: "Deno" | Manager): string {
  return findBlock(` [${tab}]`, " ").replace("PATH", process.cwd());
}

/** Returns the commands that install the git URL. */
export function gitCommands(tab: Manager): string {
  return findBlock(` [${tab}]`, "git+").replaceAll("PATH", commitWorkingTree());
}

/** Returns the quick start's first shell block with this label and text. */
function findBlock(label: string, text: string): string {
  const block = readFileSync(QUICK_START, "utf8")
    .matchAll(/^```sh([^\n]*)\n(.*?)^```/gms)
    .find(([, found, code]) => found === label && code?.includes(text));
  return present(block?.[2]);
}

/** Creates a folder with the README's counter in `file`, on free ports. */
export async function counterProject(file: string): Promise<string> {
  const ports = await freePorts(3);
  const folder = temporaryDirectory();
  const readme = await readFile("README.md", "utf8");
  const code = present(/```ts ignore\n(.*?)```/s.exec(readme)?.[1])
    .replace(/:700([123])/g, (_, id) => `:${ports[id - 1]}`);
  await writeFile(join(folder, file), code);
  return folder;
}

/** A program that imports every entry point. */
export const IMPORT_ALL: string = [...readEntryPoints().keys()]
  .filter((specifier) => specifier !== "@balsa/raft/cli")
  .map((specifier) => `import "${specifier}";\n`).join("");
