/**
 * Writes the tables of `docs/reference/errors.md` from the comments of `RaftErrorCode`.
 * Each `//` comment in the type starts the next table. With `--check`, writes
 * nothing and fails if the page is out of date.
 *
 * @module
 */
import { writePage } from "./generated_page.ts";
import { RaftError, type RaftErrorCode } from "../src/contracts/errors.ts";

const PAGE = "docs/reference/errors.md";
const SOURCE = "src/contracts/errors.ts";

function tableOf(section: string): string {
  const rows = [...section.matchAll(/\/\*\*(.*?)\*\/\s*\| "(\w+)"/gs)].map(
    ([, comment = "", code]) => {
      const { httpStatus, retryable } = new RaftError(
        code as RaftErrorCode,
        "",
      );
      const meaning = comment.replace(/\s*\n\s*\*\s?/g, " ").trim();
      const retry = retryable ? "yes" : "no";
      return `| \`${code}\` | ${retry} | ${httpStatus} | ${meaning} |\n`;
    },
  );
  const head =
    "| `code` | `retryable` | `httpStatus` | meaning, and what to do |";
  return `${head}\n| - | - | - | - |\n${rows.join("")}`;
}

const [, union = ""] =
  /type RaftErrorCode =(.*?";)$/ms.exec(Deno.readTextFileSync(SOURCE)) ?? [];
const tables = union.split(/(?:^ *\/\/ .*\n)+/m).slice(1).map(tableOf);
const page = Deno.readTextFileSync(PAGE);
const oldTables = /^\| `code` .*\n(?:\|.*\n)+/gm;
if (page.match(oldTables)?.length !== tables.length) {
  throw new Error(`Cannot write ${PAGE}: it needs ${tables.length} tables`);
}
writePage(PAGE, page.replace(oldTables, () => tables.shift() ?? ""));
