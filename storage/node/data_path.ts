/**
 * Checks the paths at which data is stored.
 *
 * @module
 */
import { existsSync, statSync } from "node:fs";
import { resolve } from "node:path";
import { PATH } from "../../src/codec/kinds/path.ts";
import { describeRefusal } from "../../src/codec/kinds/slips.ts";

/**
 * Returns the absolute path. A refusal says where earlier starts have left
 * data, because correcting only the path would start a member without it.
 *
 * @param subject Starts the error message, and ends with the option's name.
 * @throws {RangeError} If the path has a slip, such as its quotes.
 */
export function resolveDataPath(subject: string, path: string): string {
  const refusal = describeRefusal(PATH, path);
  if (refusal === undefined) return resolve(path);
  throw new RangeError(`${subject} ${refusal}${locateData(path)}`);
}

function locateData(path: string): string {
  // The working directory always exists, but only a log has this file.
  if (!existsSync(path || "identity")) return "";
  const found = resolve(path);
  const more = statSync(found).isFile()
    ? " and the files whose names start with that"
    : "";
  return `. The data of earlier starts is in ${
    JSON.stringify(found)
  }${more}: move it before you correct the path`;
}
