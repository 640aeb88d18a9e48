/**
 * The command `deno task conformance`. Runs a conformance kit against the core.
 *
 * @module
 */
import { resolve } from "node:path";
import process from "node:process";
import { parseArguments, USAGE } from "../../support/conformance/arguments.ts";
import { KitError, readKit } from "../../support/conformance/kit_files.ts";
import { type Outcome, runKit } from "../../support/conformance/run_kit.ts";

const EXIT = { passed: 0, failed: 1, unusable: 2 } as const;

process.exitCode = await main(process.argv.slice(2));

async function main(words: readonly string[]): Promise<number> {
  try {
    const { folder, level } = parseArguments(words);
    const files = await readKit(resolve(callersFolder(), folder));
    return report([...runKit(files, level)]);
  } catch (error) {
    if (error instanceof TypeError) console.error(`${error.message}\n${USAGE}`);
    else if (error instanceof KitError) console.error(error.message);
    else throw error;
    return EXIT.unusable;
  }
}

/**
 * Returns the caller's folder. Tasks themselves run in the root of the project.
 */
function callersFolder(): string {
  return process.env.INIT_CWD ?? process.cwd();
}

function report(outcomes: readonly Outcome[]): number {
  const failures = outcomes.filter(({ failure }) => failure !== undefined);
  for (const { path, name, failure } of failures) {
    console.log(`FAILED ${path} [${name}] ${failure}`);
  }
  const passed = outcomes.length - failures.length;
  console.log(`${passed} passed, ${failures.length} failed`);
  return failures.length === 0 ? EXIT.passed : EXIT.failed;
}
