/**
 * Runs all cases of a kit.
 *
 * @module
 */
import type { Level } from "./compare.ts";
import { ConfChangeFile } from "./confchange_cases.ts";
import { describeDifference } from "./difference.ts";
import { KitError, type KitFile } from "./kit_files.ts";
import type { ScenarioFile, TableFile } from "./kit_types.ts";
import { runQuorumCase } from "./quorum_cases.ts";
import { playScenario } from "./scenario.ts";
import { runRow } from "./tables.ts";
import { describeTxtDifference, type TxtCase } from "./txt.ts";

/** Result of one case. */
export interface Outcome {
  /** Path of the file relative to the kit's folder. */
  readonly path: string;
  /** Name of the case within the file. */
  readonly name: string;
  /** Description of the failure; `undefined` if the case passed. */
  readonly failure: string | undefined;
}

/** Runs all cases of the files, in order. */
export function* runKit(
  files: readonly KitFile[],
  level: Level,
): Iterable<Outcome> {
  for (const file of files) {
    const { path } = file;
    switch (file.type) {
      case "quorum":
        yield* runTxt(path, file.cases, runQuorumCase);
        break;
      case "confchange": {
        const conf = new ConfChangeFile();
        yield* runTxt(path, file.cases, (txt) => conf.run(txt));
        break;
      }
      case "scenarios":
        yield* runScenarios(path, file.file, level);
        break;
      case "tables":
        yield* runTables(path, file.file);
        break;
      default: {
        const unreachable: never = file;
        return unreachable;
      }
    }
  }
}

function* runTxt(
  path: string,
  cases: readonly TxtCase[],
  run: (txt: TxtCase) => string,
): Iterable<Outcome> {
  for (const txt of cases) {
    const name = `line ${txt.line} (${txt.command})`;
    const found = readable(path, name, () => run(txt));
    yield { path, name, failure: describeTxtDifference(txt, found) };
  }
}

function* runTables(path: string, file: TableFile): Iterable<Outcome> {
  for (const table of file.tables) {
    for (const [i, row] of table.rows.entries()) {
      const name = `${table.name}, row ${i + 1}`;
      const difference = readable(
        path,
        name,
        () => runRow(`${file.name}/${table.name}`, row),
      );
      const failure = difference && describeDifference(difference);
      yield { path, name, failure };
    }
  }
}

function* runScenarios(
  path: string,
  { scenarios, suite }: ScenarioFile,
  level: Level,
): Iterable<Outcome> {
  for (const scenario of scenarios) {
    const failure = playScenario(scenario, suite, level);
    yield { path, name: scenario.name, failure };
  }
}

/** Runs a case. A `TypeError` means that the kit's data is malformed. */
function readable<T>(path: string, name: string, run: () => T): T {
  try {
    return run();
  } catch (cause) {
    if (!(cause instanceof TypeError)) throw cause;
    throw new KitError(`Cannot run ${path}, ${name}: ${cause.message}`, {
      cause,
    });
  }
}
