/**
 * The error codes, from the comments of `RaftErrorCode`. `deno doc` drops the
 * comments inside a union, so this module reads the source text.
 *
 * @module
 */
import { RaftError, type RaftErrorCode } from "../../src/contracts/errors.ts";
import { code, table } from "./markdown.ts";

/** Returns one table for each `//` comment in the type. */
export function errorTables(): string[] {
  const source = Deno.readTextFileSync("src/contracts/errors.ts");
  const [, union = ""] = /type RaftErrorCode =(.*?";)$/ms.exec(source) ?? [];
  return union.split(/(?:^ *\/\/ .*\n)+/m).slice(1).map(tableOf);
}

function tableOf(section: string): string {
  const members = section.matchAll(/\/\*\*(.*?)\*\/\s*\| "(\w+)"/gs);
  const rows = [...members].map(([, comment = "", name = ""]) => {
    const { httpStatus, retryable } = new RaftError(name as RaftErrorCode, "");
    const meaning = comment.replace(/^\s*\*/gm, "");
    // The page says that status 503 means retryable, so rows note the exceptions.
    const note = retryable ? ", retryable" : ", not retryable";
    const isException = retryable !== (httpStatus === 503);
    return [code(name), httpStatus + (isException ? note : ""), meaning];
  });
  return table(["Code", "HTTP", "Cause and remedy"], rows);
}
