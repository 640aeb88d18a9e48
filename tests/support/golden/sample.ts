/**
 * Writes and checks golden files. For each sample program, a release has a data
 * directory, a backup, and the state that the program read from them.
 *
 * @module
 */
import { readdirSync } from "node:fs";
import { cp, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { type GroupBackup, RaftHost, type Storage } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import { MemoryNetwork } from "@balsa/raft/testing";
import { restore } from "@balsa/raft/recovery";
import { setChunks } from "../../../src/codec/backup_set.ts";
import type { Clock } from "../../../src/util/clock.ts";
import { present } from "../present.ts";
import { temporaryDirectory } from "../temporary_directory.ts";

/** Contains one folder per version, or per format within a version. */
export const RELEASES = "tests/support/golden/releases";

/** The folder of the oldest format. */
export const FORMAT_1 = "0.1.0-format1";

/** The options of the only member of a sample. */
export const MEMBER = {
  id: 1,
  members: [{ id: 1, address: "a:1" }],
  limits: { timeoutMs: 60_000 },
};

/** A program whose data is frozen. To cover a new feature, add a new sample. */
export interface Sample {
  readonly name: string;
  /** Default: a write-ahead log. */
  storage?(directory: string): Storage;
  start(host: RaftHost): Promise<Program>;
}

interface Program {
  /** Round 1 ends up in a snapshot, and round 2 stays in the log. */
  write(round: number): Promise<void>;
  read(): Promise<unknown>;
  history?(): Promise<unknown>;
  /** Returns further backups to freeze, by the names of their files. */
  backups?(): Promise<Record<string, GroupBackup>>;
  /** Members of different releases compare this value during an upgrade. */
  checksum(): number | undefined;
}

/** Writes the golden files of a sample into `folder`. */
export async function freeze(sample: Sample, folder: string): Promise<void> {
  const storage = createStorage(sample, join(folder, "member"));
  await withHost(storage, "golden", async (host) => {
    const program = await sample.start(host);
    const groups = () => host.groups().map((id) => present(host.member(id)));
    await program.write(1);
    for (const group of groups()) await group.snapshot();
    await program.write(2);
    const backups = await Promise.all(groups().map((group) => group.backup()));
    await writeFile(
      join(folder, "backup"),
      backups.length > 1 ? setChunks(backups) : present(backups[0]).chunks(),
    );
    for (const [name, one] of Object.entries(await program.backups?.() ?? {})) {
      await writeFile(join(folder, name), one.chunks());
    }
    await writeFile(join(folder, "expected.json"), await observe(program));
  });
}

/** Returns the folder with this name in each release that has one. */
export function findFrozen(
  name: string,
): { readonly version: string; readonly folder: string }[] {
  return readdirSync(RELEASES)
    .filter((version) => readdirSync(join(RELEASES, version)).includes(name))
    .map((version) => ({ version, folder: join(RELEASES, version, name) }));
}

/** Registers the tests of a sample for each release that has frozen it. */
export function describeSample(sample: Sample): void {
  for (const { folder, version } of findFrozen(sample.name)) {
    const expected = async () =>
      JSON.parse(await readFile(join(folder, "expected.json"), "utf8"));

    describe(`The sample "${sample.name}" of ${version}`, () => {
      it("continues from its data directory", async () => {
        const directory = temporaryDirectory();
        await cp(join(folder, "member"), directory, { recursive: true });
        await withHost(
          createStorage(sample, directory),
          "golden",
          async (host) => {
            const program = await sample.start(host);
            const frozen = await expected();
            // A sample may have got its history after this release.
            if (!("history" in frozen)) delete program.history;
            assertEquals(JSON.parse(await observe(program)), frozen);
            await program.write(3);
          },
        );
      });

      it("continues from its backup", async () => {
        const directory = join(temporaryDirectory(), "member");
        const file = join(folder, "backup");
        const { id, members } = MEMBER;
        const deployment = "restored";
        await restore({ deployment, directory, file, id, members });
        await withHost(smallWal(directory), deployment, async (host) => {
          const program = await sample.start(host);
          // A restore skips revisions, which changes the history and the checksum.
          const state = toPlain(await program.read());
          assertEquals(state, (await expected()).state);
          await program.write(3);
        });
      });
    });
  }
}

export async function withHost<T>(
  storage: Storage,
  deployment: string,
  use: (host: RaftHost) => Promise<T>,
  clock?: Clock,
): Promise<T> {
  const host = await RaftHost.start({
    deployment,
    address: "a:1",
    storage,
    transport: new MemoryNetwork().transport(),
    log: false,
    clock,
  });
  return await use(host).finally(() => host.stop());
}

function createStorage(sample: Sample, directory: string): Storage {
  return sample.storage?.(directory) ?? smallWal(directory);
}

export function smallWal(directory: string): Storage {
  return new WalStorage({ directory, segmentBytes: 4_096 });
}

async function observe(program: Program): Promise<string> {
  const found = {
    state: await program.read(),
    history: await program.history?.(),
    checksum: program.checksum(),
  };
  return `${JSON.stringify(found, toJson, 2)}\n`;
}

/** Converts a value to the form that it has in `expected.json`. */
export function toPlain(value: unknown): unknown {
  return JSON.parse(JSON.stringify(value, toJson));
}

function toJson(_key: string, value: unknown): unknown {
  if (value instanceof Uint8Array) return `0x${value.toHex()}`;
  if (value instanceof Map || value instanceof Set) return [...value];
  return typeof value === "bigint" ? `${value}n` : value;
}
