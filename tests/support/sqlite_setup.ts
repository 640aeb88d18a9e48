/**
 * Modules for the option `setup` of a database.
 *
 * @module
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import type { SqlFunctions } from "../../src/sqlite/types.ts";
import { temporaryDirectory } from "./temporary_directory.ts";

/** Returns the URL of a new module with this source. */
export function moduleWith(source: string): URL {
  const path = join(temporaryDirectory(), "setup.mjs");
  writeFileSync(path, source);
  return pathToFileURL(path);
}

/**
 * Returns a module that calls `setup`, which must use nothing from its scope.
 * Each thread gets one copy of `values` for all its connections.
 */
export function setupModule<Values extends unknown[]>(
  setup: (connection: SqlFunctions, ...values: Values) => void,
  ...values: Values
): URL {
  return moduleWith(`import process from "node:process";
    const values = ${JSON.stringify(values)};
    export default (connection) => (${setup})(connection, ...values);`);
}
