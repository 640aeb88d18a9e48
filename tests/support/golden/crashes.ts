/**
 * Writes and checks the directories that `kill -9` leaves after each step of a
 * catalog's operations. The expected state is what the release that was killed makes
 * of a directory when it restarts.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { readFileSync, statSync, writeFileSync } from "node:fs";
import { cp, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { systemClock } from "../../../src/util/clock.ts";
import { chooseConfig } from "../../../tools/choose_config.ts";
import { bundle } from "../../../tools/programs.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { pack, unpack } from "./archive.ts";
import {
  type Engine,
  ENGINES,
  observeRestart,
  OPERATIONS,
  readSettled,
  restore,
  type Tenants,
  withTenants,
} from "./crash_program.ts";
import { findFrozen } from "./sample.ts";

/** The name of their folder in a release. */
export const CRASHES = "crashes";

const VICTIM = "tests/support/golden/crash_victim.ts";
const BACKUP = "target.backup";

/** The outcome of a restart after each step, by operation. */
type Outcomes = Record<string, unknown[]>;

/** Writes an archive with the directories `OPERATION/STEP`, and their outcomes. */
export async function freezeCrashes(
  engine: Engine,
  folder: string,
): Promise<void> {
  const [root, initial] = [temporaryDirectory(), temporaryDirectory()];
  const backupFile = join(root, BACKUP);
  await withTenants(ENGINES[engine](initial), backupFile, createTenants);
  const victim = join(temporaryDirectory(), "victim.js");
  bundle(`--config=${chooseConfig()}`, "-o", victim, VICTIM);
  const run = ["run", "-A", "--unstable-kv", victim, engine];
  const outcomes: Outcomes = {};
  for (const operation of Object.keys(OPERATIONS)) {
    const found: unknown[] = outcomes[operation] = [];
    for (let step = 1;; step++) {
      const directory = join(root, operation, `${step}`);
      await copyData(initial, directory);
      const args = [...run, directory, backupFile, operation, `${step}`];
      const { signal, stderr, stdout } = spawnSync(process.execPath, args);
      assertEquals(signal, "SIGKILL", `${stderr}`);
      const copy = temporaryDirectory();
      await copyData(directory, copy);
      found.push(await restart(engine, copy, backupFile, operation));
      if (`${stdout}` === "finished") break;
    }
  }
  pack(root, join(folder, `${engine}.tar.br`));
  writeFileSync(
    join(folder, `${engine}.json`),
    `${JSON.stringify(outcomes)}\n`,
  );
}

/** Unpacks a release's directories. A test may change them. */
export function unpackCrashes(
  folder: string,
  engine: Engine,
  operation: string,
): { readonly backupFile: string; readonly directories: string[] } {
  const cwd = unpack(join(folder, `${engine}.tar.br`), BACKUP, operation);
  const steps = readOutcomes(folder, engine)[operation] ?? [];
  return {
    backupFile: join(cwd, BACKUP),
    directories: steps.map((_, at) => join(cwd, operation, `${at + 1}`)),
  };
}

/** Registers a test for each operation of each release. */
export function describeCrashes(engine: Engine): void {
  for (const { folder, version } of findFrozen(CRASHES)) {
    describe(`A catalog of ${version} in ${engine} continues after kill -9`, () => {
      for (
        const [operation, expected] of Object.entries(
          readOutcomes(folder, engine),
        )
      ) {
        it(`at each step of ${operation}`, async () => {
          const { backupFile, directories } = unpackCrashes(
            folder,
            engine,
            operation,
          );
          const found = await Promise.all(
            directories.map((one) =>
              restart(engine, one, backupFile, operation)
            ),
          );
          assertEquals(found, expected);
        });
      }
    });
  }
}

function readOutcomes(folder: string, engine: Engine): Outcomes {
  return JSON.parse(readFileSync(join(folder, `${engine}.json`), "utf8"));
}

function restart(
  engine: Engine,
  directory: string,
  backupFile: string,
  operation: string,
) {
  // Receipts expire within days, so the restart happens on the day of the crash.
  // The archive keeps the backup's modification time.
  const ageMs = Date.now() - statSync(backupFile).mtime.getTime();
  return withTenants(
    ENGINES[engine](directory),
    backupFile,
    (tenants) => observeRestart(tenants, operation),
    Object.assign(systemClock(), { wallNow: () => Date.now() - ageMs }),
  );
}

/** Leaves one finished change in the catalog's snapshot, and one in its log. */
async function createTenants(tenants: Tenants): Promise<void> {
  const { backupFile, catalog } = tenants;
  await (await catalog.create("kept")).commands.add(1);
  const target = await catalog.create("target");
  await target.commands.add(2);
  await writeFile(backupFile, (await target.backup()).chunks());
  await target.commands.add(3);
  await restore(tenants, "clone", { idempotencyKey: "clone" });
  await catalog.member.snapshot();
  await (await catalog.create("deleted")).commands.add(4);
  await catalog.delete("deleted");
  await readSettled(tenants);
}

/** A killed process leaves its lock, which is a socket and cannot be copied. */
function copyData(from: string, to: string): Promise<void> {
  const filter = (path: string) => !basename(path).startsWith("lock-");
  return cp(from, to, { recursive: true, filter });
}
