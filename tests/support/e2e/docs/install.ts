/** Follows the quick start's installation in a project outside the checkout. */
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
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

let repository: string | undefined;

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

/** Returns the commands in a tab of the quick start's first section. */
export function installCommands(tab: "Deno" | "Bun" | "npm" | "pnpm"): string {
  const page = readFileSync("docs/getting-started/quick-start.md", "utf8");
  const block = new RegExp(`^\`{3}sh \\[${tab}\\]\n(.*?)^\`{3}`, "ms");
  const clone = tab === "Deno" ? process.cwd() : commitWorkingTree();
  return present(block.exec(page)?.[1]).replaceAll("PATH", clone);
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
