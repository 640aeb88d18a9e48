/**
 * Writes to storages while their files are interfered with, prints what each has
 * acknowledged, and kills itself. Arguments: `run SCENARIOS_FILE`, or `open FILE` and
 * `checkpoint FILE` to act as the `sqlite3` shell.
 *
 * @module
 */
import { execFileSync, spawnSync } from "node:child_process";
import fs from "node:fs";
import { basename, join } from "node:path";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import type { Storage } from "../../../src/contracts/storage.ts";
import type { Entry } from "../../../src/core/types.ts";
import {
  append,
  command,
  createGroup,
  metaAt,
} from "../../../src/testing/suites/storage_samples.ts";
import { openDenoKv } from "../../../storage/kv/deno.ts";
import { KvStorage } from "../../../storage/kv/mod.ts";
import { openSqliteKv, runtimeDriver } from "../../../storage/kv/sqlite.ts";
import { createWal } from "../../../storage/wal/wal.ts";

export type Kind = "wal" | "sqlite" | "deno-kv";

/** One interference with a file. */
export interface Step {
  /** A role, as in {@linkcode findFile}. */
  readonly file: string;
  /**
   * `replace` puts a current copy in the file's place, and `revert` an
   * older one. `link` moves the file and leaves a symbolic link. `open` runs
   * SQLite, `checkpoint` also empties the journal and never closes it, and
   * `neighbor` opens a storage beside the file.
   */
  readonly action:
    | "read"
    | "copy"
    | "replace"
    | "revert"
    | "rename"
    | "link"
    | "remove"
    | "open"
    | "checkpoint"
    | "neighbor";
  /** True if the storage's own process does it. */
  readonly isInside: boolean;
}

export interface Scenario {
  readonly kind: Kind;
  readonly directory: string;
  readonly steps: readonly Step[];
  /** True if the directory has been unchanged for a while before each step. */
  readonly isQuiet: boolean;
}

export interface Outcome {
  /** The last index that was acknowledged, before the last step and in the end. */
  before: number;
  acknowledged: number;
  /** The file of the last step. */
  path: string;
  error?: { readonly code: unknown; readonly message: string };
}

export const SNAPSHOT_INDEX = 3;
export const DEPLOYMENT = { deployment: "interference" };

export function entryAt(index: number): Entry {
  return command(1, index, 1_000);
}

export function storageIn(
  kind: Kind,
  directory: string,
  name = "raft.db",
): Storage {
  if (kind === "wal") return createWal({ directory, segmentBytes: 8 << 10 });
  const path = join(directory, name);
  return new KvStorage({
    open: () => kind === "sqlite" ? openSqliteKv({ path }) : openDenoKv(path),
  });
}

function findFile(directory: string, role: string): string {
  const inside = (folder: string, suffix: string) =>
    fs.readdirSync(folder).filter((name) => name.endsWith(suffix)).sort()
      .map((name) => join(folder, name));
  const segments = inside(directory, ".wal");
  const roles: Record<string, () => string | undefined> = {
    directory: () => directory,
    sealed: () => segments[0],
    active: () => segments.at(-2),
    spare: () => segments.at(-1),
    index: () => inside(directory, ".idx")[0],
    snapshot: () => inside(join(directory, "snapshots", "1"), ".snap")[0],
    part: () => inside(join(directory, "snapshots", "1"), ".part")[0],
  };
  const path = role in roles ? roles[role]?.() : join(directory, role);
  if (path === undefined || !fs.existsSync(path)) throw new Error(`No ${role}`);
  return path;
}

const INSIDE = {
  cat: (path: string) => void fs.readFileSync(path),
  cp: (from: string, to: string) => fs.copyFileSync(from, to),
  mv: (from: string, to: string) => fs.renameSync(from, to),
  rm: (path: string) => fs.rmSync(path, { recursive: true }),
};
const OUTSIDE: typeof INSIDE = {
  cat: (path) => void execFileSync("cat", [path], { stdio: "ignore" }),
  cp: (from, to) => void execFileSync("cp", [from, to]),
  mv: (from, to) => void execFileSync("mv", [from, to]),
  rm: (path) => void execFileSync("rm", ["-r", path]),
};

/** Returns where a step puts the file or its copy. */
export function asidePath({ directory }: Scenario, path: string): string {
  return `${directory}-${basename(path)}`;
}

async function interfere(
  scenario: Scenario,
  { action, isInside }: Step,
  path: string,
  write: () => Promise<void>,
): Promise<void> {
  const { cat, cp, mv, rm } = isInside ? INSIDE : OUTSIDE;
  const aside = asidePath(scenario, path);
  if (action === "read") cat(path);
  if (["copy", "replace", "revert"].includes(action)) cp(path, aside);
  if (action === "revert") await write();
  if (action === "replace" || action === "revert") mv(aside, path);
  if (action === "rename" || action === "link") mv(path, aside);
  if (action === "link") fs.symlinkSync(aside, path);
  if (action === "remove") rm(path);
  if (action === "open" || action === "checkpoint") {
    const [program = "", ...args] = JSON.parse(
      process.env["BALSA_CHILD_COMMAND"] ?? "",
    );
    spawnSync(program, [...args, action, path]);
  }
  if (action === "neighbor") {
    for (const kind of ["wal", scenario.kind] as const) {
      const other = storageIn(kind, scenario.directory, "other.db");
      await other.open(DEPLOYMENT).catch(() => {});
      await other.close();
    }
  }
}

/** Reachable until the kill, so that no finalizer closes a database. */
const storages: Storage[] = [];

async function run(scenario: Scenario): Promise<Outcome> {
  const { directory, kind, steps } = scenario;
  const outcome: Outcome = { before: 0, acknowledged: 0, path: "" };
  const storage = storageIn(kind, directory);
  storages.push(storage);
  const write = async (count = 1) => {
    for (; count > 0; count--) {
      await storage.write([append(1, [entryAt(outcome.acknowledged + 1)])]);
      outcome.acknowledged++;
    }
  };
  const beginSnapshot = async (index: number) => {
    const writer = await storage.snapshotWriter(1, metaAt(index, 1));
    await writer.write(new Uint8Array(100));
    return writer;
  };
  await storage.open(DEPLOYMENT);
  await storage.write([createGroup(1)]);
  // In a log, this leaves a sealed, a half-full and a spare segment.
  await write(11);
  await (await beginSnapshot(SNAPSHOT_INDEX)).commit();
  await storage.compact(1, SNAPSHOT_INDEX);
  const next = await beginSnapshot(SNAPSHOT_INDEX + 1);
  const isReady = (names: string[]) =>
    names.includes("0000000000000003.wal") &&
    names.includes("0000000000000001.idx");
  while (kind === "wal" && !isReady(fs.readdirSync(directory))) await sleep(1);
  try {
    for (const step of steps) {
      if (scenario.isQuiet) await write().then(() => sleep(25));
      await write(scenario.isQuiet ? 1 : 0);
      outcome.path = findFile(directory, step.file);
      await interfere(scenario, step, outcome.path, write);
      outcome.before = outcome.acknowledged;
      // Snapshots are in other folders, which are checked less often.
      if (step.file === "snapshot") await sleep(60);
    }
    await write(20);
    if (steps.at(-1)?.file === "part") {
      const isStored = await next.commit().then(() => true, (error) => {
        if (error.code !== "snapshotFailed") throw error;
      });
      if (isStored) await storage.compact(1, SNAPSHOT_INDEX + 1);
    }
  } catch (error) {
    const { code, message } = Object(error);
    outcome.error = { code, message };
  }
  return outcome;
}

async function main([mode, path = ""]: string[]): Promise<void> {
  if (mode !== "run") {
    const database = runtimeDriver()(path);
    database.exec("SELECT name FROM sqlite_schema");
    if (mode === "checkpoint") {
      database.exec("PRAGMA wal_checkpoint(TRUNCATE)");
      process.kill(process.pid, "SIGKILL");
    }
    return void database.close();
  }
  const outcomes = [];
  for (const scenario of JSON.parse(fs.readFileSync(path, "utf8"))) {
    outcomes.push(await run(scenario));
  }
  fs.writeFileSync(path, JSON.stringify(outcomes));
  process.kill(process.pid, "SIGKILL");
}

if (process.env["BALSA_CHILD_COMMAND"] !== undefined) {
  await main(process.argv.slice(2));
}
