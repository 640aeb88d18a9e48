/**
 * Modules for the option `setup` of a database.
 *
 * @module
 */
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import type { SqlFunctions } from "../../src/sqlite/types.ts";
import { temporaryDirectory } from "./temporary_directory.ts";
import { until } from "./waiting.ts";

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

/** Lets a test keep SQL running for as long as it likes. */
export class Gate {
  readonly #directory = temporaryDirectory();
  /**
   * Defines `hold(name)`, which blocks its thread until {@linkcode open}, and
   * `thread()`, which identifies the thread.
   */
  readonly setup: URL = moduleWith(`import * as fs from "node:fs";
    const id = crypto.randomUUID();
    const cell = new Int32Array(new SharedArrayBuffer(4));
    export default (connection) => {
      connection.function("thread", () => id);
      connection.function("hold", (name) => {
        const path = ${JSON.stringify(this.#directory)} + "/" + name;
        fs.writeFileSync(path, "");
        for (let left = 12_000; !fs.existsSync(path + ".open"); left--) {
          if (left === 0) throw new Error("Nobody has opened the gate");
          Atomics.wait(cell, 0, 0, 5);
        }
        return 0;
      });
    };`);

  /** Resolves once a statement has called `hold(name)`. */
  async reached(name: string): Promise<void> {
    await until(() => existsSync(join(this.#directory, name)));
  }

  open(name: string): void {
    writeFileSync(join(this.#directory, `${name}.open`), "");
  }
}
