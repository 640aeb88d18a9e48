/**
 * `storage.js DIRECTORY`: checks the log and the recovery tools on Windows, while
 * `scanner.ts` watches the directory. Its bundle runs on Deno, Bun and Node.
 *
 * @module
 */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { extname, join } from "node:path";
import process from "node:process";
import { defineMachine } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork } from "@balsa/raft/testing";
import * as z from "zod";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import { repair } from "../../../src/recovery/repair/repair.ts";
import {
  nodeFileSystem,
  type WalFileSystem,
} from "../../../storage/node/file_system.ts";
import { lockDirectory } from "../../../storage/node/lock.ts";
import { createWal } from "../../../storage/wal/wal.ts";

/** With this lease, an opening that waits for it never ends. */
const ENDLESS_LEASE = { renewMs: 1_000, trustMs: 4_000, expiryMs: 2 ** 30 };

const newList = defineMachine({
  state: { items: [] as string[] },
  commands: {
    add: { input: z.string(), run: (state, item) => state.items.push(item) },
  },
  queries: { items: (state) => [...state.items] },
});

const network = new MemoryNetwork();

interface StartOptions {
  readonly deployment?: string;
  readonly id?: number;
  readonly ids?: readonly number[];
  readonly overrides?: Partial<WalFileSystem>;
}

function start(directory: string, options: StartOptions = {}) {
  const { deployment = "first", id = 1, ids = [id], overrides } = options;
  const fileSystem = { ...nodeFileSystem(), ...overrides };
  return startMember({
    deployment,
    id,
    members: ids.map((id) => ({ id, address: `member:${id}` })),
    machine: newList(),
    storage: createWal({ directory, fileSystem, segmentBytes: 4_096 }),
    transport: network.transport(),
    snapshots: { entries: 20, trailing: 0 },
    limits: { timeoutMs: 60_000 },
  });
}

async function assertItems(
  starting: ReturnType<typeof start>,
  expected: readonly string[],
): Promise<void> {
  const member = await starting;
  assert.deepEqual([...await member.queries.items()], expected);
  await member.stop();
}

async function holdLock(directory: string): Promise<void> {
  const member = await start(directory);
  await member.commands.add("acknowledged");
  console.log("holding");
  process.stdin.resume();
}

async function checkLock(directory: string): Promise<void> {
  const flags = "Deno" in globalThis ? ["run", "-A"] : [];
  const args = [...flags, script, directory, "hold"];
  const holder = spawn(process.execPath, args, {
    stdio: ["pipe", "pipe", "inherit"],
  });
  await once(holder.stdout, "data");
  const overrides = {
    lock: (path: string) => lockDirectory(path, ENDLESS_LEASE),
  };
  await assert.rejects(start(directory, { overrides }), { code: "locked" });

  holder.kill("SIGKILL");
  await once(holder, "exit");
  assert(fs.readdirSync(directory).some((name) => name.startsWith("lock-")));
  await assertItems(start(directory, { overrides }), ["acknowledged"]);
}

async function checkDirectoryFlush(directory: string): Promise<void> {
  fs.mkdirSync(directory);
  const { fsync } = fs;
  const flushed: boolean[] = [];
  Reflect.set(fs, "fsync", (file: number, done: fs.NoParamCallback) => {
    flushed.push(fs.fstatSync(file).isDirectory());
    fsync(file, done);
  });
  await nodeFileSystem().syncDirectory(directory);
  Reflect.set(fs, "fsync", fsync);
  assert.deepEqual(flushed, [true]);
}

/** Writes until several segments and snapshots have outlasted the scanner. */
async function checkHeldFiles(directory: string): Promise<void> {
  const refused = new Set<string>();
  const retried: string[] = [];
  const countRetried = (extension: string) =>
    retried.filter((path) => extname(path) === extension).length;
  function rename(from: string, to: string): void {
    try {
      nodeFileSystem().rename(from, to);
      if (refused.has(to)) retried.push(to);
    } catch (error) {
      refused.add(to);
      throw error;
    }
  }

  const member = await start(directory, { overrides: { rename } });
  const items: string[] = [];
  while (countRetried(".wal") < 3 || countRetried(".snap") < 3) {
    const item = `${items.length}`;
    await member.commands.add(item);
    items.push(item);
  }
  await member.stop();
  await assertItems(start(directory), items);
}

async function checkRepair(directory: string): Promise<void> {
  const member = await start(directory);
  for (const item of ["intact", "damaged", "later"]) {
    await member.commands.add(item);
  }
  await member.stop();
  const segment = join(directory, "0000000000000001.wal");
  const bytes = fs.readFileSync(segment);
  bytes.write("DAMAGED", bytes.indexOf("damaged"));
  fs.writeFileSync(segment, bytes);
  await assert.rejects(start(directory), { code: "corrupt" });

  await repair(directory);
  await assertItems(start(directory), ["intact"]);
}

async function checkNewCluster(directory: string): Promise<void> {
  const ids = [1, 2];
  const [survivor, lost] = await Promise.all([
    start(directory, { id: 1, ids }),
    start(`${directory}-lost`, { id: 2, ids }),
  ]);
  await survivor.commands.add("kept");
  await Promise.all([survivor.stop(), lost.stop()]);

  const [deployment, id] = ["second", 3];
  await forceNewCluster({ directory, deployment, id, address: `member:${id}` });
  await assertItems(start(directory, { deployment, id }), ["kept"]);
}

const [, script = "", root = "", role] = process.argv;
if (role === "hold") await holdLock(root);
else {
  assert.equal(process.platform, "win32");
  const checks = {
    checkLock,
    checkDirectoryFlush,
    checkHeldFiles,
    checkRepair,
    checkNewCluster,
  };
  for (const [name, check] of Object.entries(checks)) {
    await check(join(root, name));
    console.log(`${name} passed`);
  }
  console.log("All checks passed");
}
