/**
 * Writes every kind of file as if on macOS. Arguments: `DIRECTORY JOB...`. Prints
 * the start and the outcome of each job.
 *
 * @module
 */
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import type { Storage } from "../../../src/contracts/storage.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { writeBackup } from "../../../src/recovery/backup/backup_directory.ts";
import { createFile } from "../../../src/recovery/files/create_file.ts";
import {
  append,
  command,
  createGroup,
  metaAt,
} from "../../../src/testing/suites/storage_samples.ts";
import { KvStorage, openSqliteKv } from "../../../storage/kv/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";

Object.defineProperty(process, "platform", { value: "darwin" });
const [root = "", ...jobs] = process.argv.slice(2);
const tell = (line: string) => fs.writeSync(1, `${line}\n`);

async function useStorage(storage: Storage): Promise<void> {
  try {
    await storage.open({ deployment: "flush" });
    await storage.write([createGroup(1)]);
    tell("write");
    await storage.write([append(1, [command(1, 1)])]);
    tell("snapshot");
    const writer = await storage.snapshotWriter(1, metaAt(1, 1));
    await writer.write(new Uint8Array(100));
    await writer.commit();
    tell("close");
  } finally {
    await storage.close();
  }
}

async function backUp(): Promise<void> {
  const member = await startMember({
    id: 1,
    members: ["only:1"],
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
    machine: new KvMachine(),
    log: false,
  });
  try {
    await member.ready;
    const backup = await member.backup();
    const write = (part: string) => writeBackup(backup.chunks(), part);
    await createFile(join(root, "backup"), write);
  } finally {
    await member.stop();
  }
}

const path = join(root, "raft.db");
const JOBS: Record<string, () => Promise<void>> = {
  "wal": () => useStorage(new WalStorage({ directory: join(root, "wal") })),
  "sqlite": () =>
    useStorage(new KvStorage({ open: () => openSqliteKv({ path }) })),
  "backup": backUp,
};
for (const job of jobs) {
  await JOBS[job]?.().then(
    () => tell("done"),
    (error) => tell(`failed ${error.code}: ${error.message}`),
  );
}
