/**
 * Keeps golden files from changing. `SHA256SUMS` lists them all, and may only grow.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { appendFileSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join, sep } from "node:path";

export const GOLDEN = "tests/support/golden";
export const SUMS = "SHA256SUMS";

/** Lists the files that are not listed yet. */
export function recordNewFiles(root = GOLDEN): void {
  const known = new Set(readLines(root).map(pathOf));
  const added = hashFiles(root).filter((line) => !known.has(pathOf(line)));
  appendFileSync(join(root, SUMS), added.map((line) => `${line}\n`).join(""));
}

/** Describes each file that differs from the list, or from an earlier version of it. */
export function findChanges(root = GOLDEN): string[] {
  const [listed, found] = [readLines(root), hashFiles(root)];
  // The first line of a path counts, so that a changed file can be put back.
  const all = [...listed, ...readHistory(root)];
  const promised = new Map(all.map((line) => [pathOf(line), line])).values();
  const [lines, paths] = [new Set(found), new Set(listed.map(pathOf))];
  return [
    ...[...promised].filter((line) => !lines.has(line))
      .map((line) => `${pathOf(line)} was changed or removed`),
    ...found.map(pathOf).filter((path) => !paths.has(path))
      .map((path) => `${path} is not in ${SUMS}`),
  ];
}

/** Returns a line for each golden file, as `sha256sum` prints it. */
function hashFiles(root: string): string[] {
  return readdirSync(root, { recursive: true, encoding: "utf8" })
    .map((path) => path.replaceAll(sep, "/"))
    .filter((path) => /^releases\/|^\w+\.json$/.test(path))
    .filter((path) => statSync(join(root, path)).isFile())
    .sort()
    .map((path) => {
      const hash = createHash("sha256").update(readFileSync(join(root, path)));
      return `${hash.digest("hex")}  ${path}`;
    });
}

function readLines(root: string): string[] {
  return readFileSync(join(root, SUMS), "utf8").split("\n").filter(Boolean);
}

/** Returns every line that a commit has added, the newest first. An archive has no commits. */
function readHistory(root: string): string[] {
  const flags = [
    "--patch",
    "--text",
    "--no-color",
    "--full-history",
    "--topo-order",
    "--diff-merges=separate",
  ];
  const { stdout } = spawnSync("git", [
    "log",
    ...flags,
    "--format=",
    "--",
    SUMS,
  ], {
    cwd: root,
    encoding: "utf8",
    maxBuffer: Infinity,
  });
  return stdout?.match(/(?<=^\+)[0-9a-f]{64} {2}.+$/gm) ?? [];
}

function pathOf(line: string): string {
  return line.slice(66);
}
