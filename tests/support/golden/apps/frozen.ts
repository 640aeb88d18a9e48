/**
 * Writes and checks the golden files of an app: an archive with its killed
 * directory and a backup, and the rows that it had written.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { cp, rm } from "node:fs/promises";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { chooseConfig } from "../../../../tools/choose_config.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";
import { pack, unpack } from "../archive.ts";
import { findFrozen } from "../sample.ts";
import {
  type App,
  type Content,
  digest,
  type Digests,
  type Expected,
  type Running,
} from "./app.ts";

/** The name of their folder in a release. */
export const APPS = "apps";

const VICTIM = "tests/support/golden/apps/victim.ts";
const ARCHIVE = "files.tar.br";
const EXPECTED = "expected.json";
const DIFFERENT = "The rows or facts differ from the recorded ones";

/** Writes the golden files of an app into a folder of its own below `parent`. */
export async function freezeApp(app: App, parent: string): Promise<void> {
  const [root, folder] = [temporaryDirectory(), join(parent, app.name)];
  const args = ["run", "-A", `--config=${chooseConfig()}`, VICTIM];
  // A killed process cannot remove its temporary files.
  const env = { ...process.env, TMPDIR: temporaryDirectory() };
  const { signal, stderr } = spawnSync(
    process.execPath,
    [...args, app.name, root],
    { env },
  );
  assertEquals(signal, "SIGKILL", `${stderr}`);
  await cp(join(root, EXPECTED), join(folder, EXPECTED));
  await rm(join(root, EXPECTED));
  pack(root, join(folder, ARCHIVE));
  // A release that fails these checks itself has lost data.
  await checkData(app, folder);
  await checkBackup(app, folder);
}

/** Returns the app's folder in each release that has frozen it. */
export function findApp(
  app: App,
): { readonly version: string; readonly folder: string }[] {
  const found = findFrozen(APPS)
    .map(({ folder, version }) => ({ folder: join(folder, app.name), version }))
    .filter(({ folder }) => existsSync(folder));
  assert(found.length > 0, `No release has golden files of "${app.name}"`);
  return found;
}

/** Registers the tests of an app for each release that has frozen it. */
export function describeApp(app: App): void {
  for (const { folder, version } of findApp(app)) {
    describe(`The app "${app.name}" of ${version}`, () => {
      it("continues after kill -9", () => checkData(app, folder));
      it("continues from its backup", () => checkBackup(app, folder));
    });
  }
}

/** Changes the unpacked directory or backup at `path`. */
type Damage = (path: string) => void;

export async function checkData(
  app: App,
  folder: string,
  damage?: Damage,
): Promise<void> {
  const { acknowledged, facts, pending } = readExpected(folder);
  const directory = join(unpack(join(folder, ARCHIVE), "data"), "data");
  damage?.(directory);
  await using running = await app.open(directory);
  const found = toDigests(await running.read());
  const finished = Object.entries(pending).filter(([name]) =>
    name in found.rows
  );
  const rows = { ...acknowledged, ...Object.fromEntries(finished) };
  assertEquals(found, { rows, facts }, DIFFERENT);
  await checkWrites(running, rows);
}

export async function checkBackup(
  app: App,
  folder: string,
  damage?: Damage,
): Promise<void> {
  const { backup: rows, facts } = readExpected(folder);
  const file = join(unpack(join(folder, ARCHIVE), "backup"), "backup");
  damage?.(file);
  await using running = await app.restore(file);
  assertEquals(toDigests(await running.read()), { rows, facts }, DIFFERENT);
  await checkWrites(running, rows);
}

/** Writes through every member or group, and checks that `rows` are still there. */
async function checkWrites(running: Running, rows: Digests): Promise<void> {
  const expected = { ...rows };
  for (const name of ["new-1", "new-2", "new-3"]) {
    const text = name.repeat(2_000);
    await running.add(name, text);
    expected[name] = digest(text);
  }
  await running.advance();
  assertEquals(toDigests(await running.read()).rows, expected);
}

function toDigests(
  { facts, rows }: Content,
): { readonly rows: Digests; readonly facts: unknown } {
  const digests = new Map(rows.map(([name, text]) => [name, digest(text)]));
  assertEquals(digests.size, rows.length, "A row is stored twice");
  return { rows: Object.fromEntries(digests), facts };
}

function readExpected(folder: string): Expected {
  return JSON.parse(readFileSync(join(folder, EXPECTED), "utf8"));
}
