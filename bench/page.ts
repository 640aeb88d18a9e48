/**
 * Reads and replaces the generated parts of a Markdown page. Each lies between
 * the comments `figures: TITLE` and `end`.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";

export const RESULTS = fileURLToPath(new URL("RESULTS.md", import.meta.url));
export const README = fileURLToPath(new URL("../README.md", import.meta.url));

/** Returns the page's text before, in and after a part. */
function split(page: string, title: string): [string, string, string] {
  const text = readFileSync(page, "utf8");
  const marker = `<!-- figures: ${title} -->`;
  if (!text.includes(marker)) {
    throw new Error(`${page} has no marker for the table "${title}"`);
  }
  const start = text.indexOf(marker) + marker.length;
  const end = text.indexOf("<!-- end", start);
  return [text.slice(0, start), text.slice(start, end), text.slice(end)];
}

/** Returns the rows of a table, with their cells by column name. */
export function readFigures(
  page: string,
  title: string,
): Record<string, string | undefined>[] {
  const [head = [], _rule, ...rows] = split(page, title)[1].trim().split("\n")
    .map((line) => line.split("|").slice(1, -1).map((cell) => cell.trim()));
  return rows.map((row) =>
    Object.fromEntries(head.map((name, column) => [name, row[column]]))
  );
}

export function writeFigures(page: string, title: string, text: string): void {
  const [before, , after] = split(page, title);
  writeFileSync(page, `${before}\n\n${text}\n\n${after}`);
  execFileSync(process.execPath, ["fmt", "--quiet", page]);
}
