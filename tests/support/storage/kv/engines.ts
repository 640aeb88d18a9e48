/** The engines that this runtime supports, with real files where possible. */
import {
  copyFileSync,
  cpSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { assert, assertEquals } from "@std/assert";
import type { EngineUnderTest } from "../../../../src/testing/suites/engine_fixture.ts";
import {
  append,
  checkRejects,
  command,
  createGroup,
  DEPLOYMENT,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import { KvStorage, type OrderedKv } from "../../../../storage/kv/mod.ts";
import { openSqliteKv } from "../../../../storage/kv/sqlite.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";

/** Opens an engine with its data in `directory`. */
export type EngineOpener = (directory: string) => Promise<OrderedKv>;

/** Opens the SQLite engine of the runtime. */
export function openSqlite(directory: string): Promise<OrderedKv> {
  return openSqliteKv({ path: join(directory, "raft.db") });
}

/**
 * Checks that no commit is lost in this sequence: a flush fails, the process is
 * killed, its successor writes more, and the power fails.
 */
export async function checkUnflushedCommit(
  open: (path: string) => Promise<OrderedKv>,
): Promise<void> {
  const folder = temporaryDirectory();
  const first = join(folder, "first.db");
  const second = join(folder, "second.db");
  const third = join(folder, "third.db");
  const bytes = (value: number) => new Uint8Array([value]);
  const set = (kv: OrderedKv, key: number) =>
    kv.commit([{ type: "set", key: bytes(key), value: bytes(key) }]);
  const killed = await open(first);
  await set(killed, 1);
  const start = readFileSync(`${first}-wal`).length;
  await set(killed, 2);
  const unflushed = readFileSync(`${first}-wal`).subarray(start);
  copyDatabase(first, second);
  await killed.close();
  const restarted = await open(second);
  await set(restarted, 3);
  copyDatabase(second, third);
  await restarted.close();
  // The power fails. The disk has only the parts of the log that were written
  // after the restart.
  const log = readFileSync(`${third}-wal`);
  const part = log.subarray(start, start + unflushed.length);
  if (part.equals(unflushed)) part.fill(0);
  writeFileSync(`${third}-wal`, log);
  const kv = await open(third);
  for (const key of [1, 2, 3]) {
    assertEquals(await kv.get(bytes(key)), bytes(key));
  }
  await kv.close();
  rmSync(folder, { recursive: true });
}

/** Copies a database in the state that a killed process would leave. */
function copyDatabase(from: string, to: string): void {
  for (const end of ["", "-wal"]) copyFileSync(from + end, to + end);
}

/**
 * Data in real files. A crash kills only the process, so written data stays.
 */
export function inFiles(open: EngineOpener): EngineUnderTest {
  const root = temporaryDirectory();
  let generation = 0;
  const directory = () => join(root, `data-${generation}`);
  return {
    open: () => open(directory()),
    crash() {
      const from = directory();
      generation++;
      cpSync(from, directory(), { recursive: true, filter: isData });
    },
    dispose: () => rmSync(root, { recursive: true }),
  };
}

/** Compares the files, whereas the contract suite can only compare the rows. */
export async function checkRefusedOpenings(open: EngineOpener): Promise<void> {
  const directory = temporaryDirectory();
  const attach = () => new KvStorage({ open: () => open(directory) });
  const readFiles = () =>
    readdirSync(directory).filter(isData).sort()
      .map((name) => [name, readFileSync(join(directory, name), "base64")]);
  const first = attach();
  await first.open({ deployment: "first" });
  await first.write([createGroup(1)]);
  for (const code of ["locked", "identityMismatch"] as const) {
    const before = readFiles();
    await checkRejects(
      () => attach().open({ deployment: "other" }),
      code,
      "open",
    );
    assertEquals(readFiles(), before);
    await first.close();
  }
}

function isData(path: string): boolean {
  return !path.endsWith(".db.lock");
}

/**
 * Checks that large rows do not slow down later small writes. An engine that
 * compares keys with such rows reads them from its files, which Linux counts.
 */
export async function checkSmallWrites(open: EngineOpener): Promise<void> {
  const bytesRead = () =>
    Number(/rchar: (\d+)/.exec(readFileSync("/proc/self/io", "utf8"))?.[1]);
  for (const large of ["snapshot", "commands"]) {
    const directory = temporaryDirectory();
    const storage = new KvStorage({ open: () => open(directory) });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1), append(1, [command(1, 1)])]);
    let index = 1;
    const write = (bytes: number) =>
      storage.write([append(1, [command(1, ++index, bytes)])]);
    if (large === "snapshot") {
      const writer = await storage.snapshotWriter(1, metaAt(1, 1));
      await writer.write(new Uint8Array(4 << 20));
      await writer.commit();
    } else for (let count = 0; count < 4; count++) await write(1 << 20);
    const costs: number[] = [];
    while (costs.length < 41) {
      const before = bytesRead();
      await write(300);
      costs.push(bytesRead() - before);
    }
    await storage.close();
    // The median ignores the few writes that trigger a checkpoint.
    const median = costs.sort((a, b) => a - b)[20] ?? NaN;
    assert(median < 64 << 10, `a write read ${median} bytes after ${large}`);
  }
}
