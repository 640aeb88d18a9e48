/**
 * Writes the pages of the documentation that are generated from the source.
 *
 * @module
 */
import { spawnSync } from "node:child_process";

/**
 * Formats the text and writes it to the page. With the argument `--check`, writes
 * nothing and throws if the page differs.
 */
export function writePage(page: string, text: string): void {
  const { stdout: wanted, status } = spawnSync(
    Deno.execPath(),
    ["fmt", "--ext=md", "-"],
    { input: text, encoding: "utf8" },
  );
  if (status !== 0) throw new Error(`Cannot format ${page}`);
  if (!Deno.args.includes("--check")) {
    Deno.writeTextFileSync(page, wanted);
  } else if (wanted !== Deno.readTextFileSync(page)) {
    throw new Error(`${page} is out of date: run \`deno task fix\``);
  }
}
