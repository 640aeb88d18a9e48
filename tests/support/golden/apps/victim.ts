/**
 * Runs an app in the directory `data`, and kills itself with SIGKILL under load.
 * It also leaves the files `backup` and `expected.json`.
 *
 * @module
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { setImmediate } from "node:timers/promises";
import { assert } from "@std/assert";
import { present } from "../../present.ts";
import { digest, type Digests, type Expected } from "./app.ts";
import { ALL_APPS } from "./list.ts";

const CALLERS = 6;
const LOAD_WRITES = 30;
const LARGE = "large ".repeat(100_000);

const [name, root = ""] = process.argv.slice(2);
const app = present(ALL_APPS.find((app) => app.name === name));
const running = await app.open(join(root, "data"));
const backupFile = join(root, "backup");
const acknowledged: Digests = {};
const pending: Digests = {};

async function add(name: string, text: string): Promise<void> {
  pending[name] = digest(text);
  await running.add(name, text);
  acknowledged[name] = digest(text);
  delete pending[name];
}

/** Some of these rows fit a page of SQLite, and others overflow it. */
function addNumbered(prefix: string, number: number): Promise<void> {
  const name = `${prefix}-${number}`;
  return add(name, `${name} ä😀 `.repeat(1 + number % 4 * 150));
}

async function addSeveral(prefix: string): Promise<void> {
  for (let at = 0; at < CALLERS; at++) await addNumbered(prefix, at);
}

/** Resolves just after its last write has started, while earlier ones are in flight. */
async function startLoad(): Promise<void> {
  const errors: unknown[] = [];
  for (let started = 0; started < LOAD_WRITES; await setImmediate()) {
    if (errors.length > 0) throw errors[0];
    if (Object.keys(pending).length === CALLERS) continue;
    addNumbered("load", ++started).catch((error) => errors.push(error));
  }
}

/** Waits until some more entries of the large write are applied. */
async function passEntries(): Promise<void> {
  const applied = () => present(running.appliedIndex?.());
  for (const end = applied() + 4; applied() < end;) await setImmediate();
}

/** Leaves the snapshot and the backup within one write, and the log within the next. */
async function startLargeWrites(): Promise<void> {
  const large = add("large", LARGE);
  await passEntries();
  await running.backUp(backupFile);
  await running.snapshot();
  assert("large" in pending, "The large write has finished too early");
  await large;
  void add("unfinished", LARGE);
  await passEntries();
  assert("unfinished" in pending, "The second write has finished too early");
  // Its last entry is never written, so this row must be missing.
  delete pending["unfinished"];
}

await addSeveral("snapshot");
await running.snapshot();
await addSeveral("log");
const { facts } = await running.read();
const backup = { ...acknowledged };
if (app.diesInWrite) {
  await startLargeWrites();
} else {
  await running.backUp(backupFile);
  await startLoad();
  assert(Object.keys(pending).length > 0, "No write is in flight");
}
const expected: Expected = { facts, backup, acknowledged, pending };
const json = `${JSON.stringify(expected, null, 2)}\n`;
writeFileSync(join(root, "expected.json"), json);
if (running.killChildren) await running.killChildren();
process.kill(process.pid, "SIGKILL");
