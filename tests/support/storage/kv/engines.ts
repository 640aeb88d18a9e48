/** The engines that this runtime supports, with real files where possible. */
import {
  copyFileSync,
  cpSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { assertEquals } from "@std/assert";
import type { StorageUnderTest } from "../../../../src/testing/mod.ts";
import { KvStorage, type OrderedKv } from "../../../../storage/kv/mod.ts";
import { openSqliteKv } from "../../../../storage/kv/sqlite.ts";
import { damageEntry, Fault, faulty } from "./kv_fixtures.ts";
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
export class FilesUnderTest implements StorageUnderTest {
  readonly #open: EngineOpener;
  readonly #root = temporaryDirectory();
  readonly #fault = new Fault();
  readonly #attached: KvStorage[] = [];
  #generation = 0;

  constructor(open: EngineOpener) {
    this.#open = open;
    mkdirSync(this.#directory());
  }

  attach(): KvStorage {
    const directory = this.#directory();
    const storage = new KvStorage({
      open: async () => faulty(await this.#open(directory), this.#fault),
    });
    this.#attached.push(storage);
    return storage;
  }

  /** Copies the files in the state that a killed process would leave. */
  async crash(): Promise<void> {
    const from = this.#directory();
    this.#generation++;
    const filter = (path: string) => !path.endsWith(".db.lock");
    cpSync(from, this.#directory(), { recursive: true, filter });
    for (const storage of this.#attached.splice(0)) await storage.close();
  }

  failNextFlush(): void {
    this.#fault.arm();
  }

  async damage(group: number, index: number): Promise<void> {
    const kv = await this.#open(this.#directory());
    await damageEntry(kv, group, index);
    await kv.close();
  }

  fingerprint(): Promise<string> {
    const directory = this.#directory();
    const files = readdirSync(directory).filter((name) =>
      !name.endsWith(".db.lock")
    ).sort().map((name) =>
      `${name}=${readFileSync(join(directory, name)).toString("base64")}`
    );
    return Promise.resolve(files.join("\n"));
  }

  dispose(): Promise<void> {
    rmSync(this.#root, { recursive: true });
    return Promise.resolve();
  }

  #directory(): string {
    return join(this.#root, `data-${this.#generation}`);
  }
}
