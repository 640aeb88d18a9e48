/**
 * Writes the golden files of the recovery tools.
 *
 * @module
 */
import { cpSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { RaftHost, type Storage } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { forceNewClusterFrom, restore } from "@balsa/raft/recovery";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { repair } from "../../../src/recovery/repair/repair.ts";
import { present } from "../present.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { MEMBER, smallWal, toPlain, withHost } from "./sample.ts";
import { newTables, readGroups } from "./samples.ts";

/** The name of their folder in a release. */
export const RECOVERIES = "recoveries";

/** Restores the backup of a sample into `directory`, as the deployment "new". */
export function restoreInto(
  directory: string,
  sample: string,
): ReturnType<typeof restore> {
  const { id, members } = MEMBER;
  const file = join(sample, "backup");
  const storage = smallWal(directory);
  return restore({ deployment: "new", file, id, members, storage });
}

/** Forces the deployment "new", whose only member is 3. */
export async function forceInto(
  directory: string,
  survivor: string,
): Promise<string[]> {
  const old = smallWal(survivor);
  const { storageId } = await old.open({ deployment: "golden" });
  await old.close();
  return await forceNewClusterFrom({
    from: { storage: smallWal(survivor), deployment: "golden", storageId },
    storage: smallWal(directory),
    deployment: "new",
    id: 3,
  });
}

/** Returns a copy that a test may change. */
export function copyOf(directory: string): string {
  const copy = temporaryDirectory();
  cpSync(directory, copy, { recursive: true });
  return copy;
}

/** Starts a catalog on a directory, reads its groups, and creates another. */
export async function runCatalog(
  directory: string,
  { deployment, id }: { readonly deployment: string; readonly id: number },
): Promise<unknown> {
  return await withHost(smallWal(directory), deployment, async (host) => {
    const { limits } = MEMBER;
    const newMachine = newTables;
    const catalog = await startCatalog(host, { id, limits, newMachine });
    await catalog.ready;
    const groups = toPlain(await readGroups(catalog));
    await (await catalog.create("later")).commands.add(1);
    return groups;
  });
}

/** Writes one directory per tool, and the survivor that the forced cluster retired. */
export async function freezeRecoveries(
  sample: string,
  folder: string,
): Promise<void> {
  await restoreInto(join(folder, "restored"), sample);

  const retired = join(folder, "retired");
  await writeSurvivor(retired);
  const damaged = copyOf(retired);
  await forceInto(join(folder, "forced"), retired);

  damageLastRecord(damaged);
  const { kept } = await repair(damaged);
  cpSync(damaged, join(folder, "repaired"), {
    recursive: true,
    // The damaged log and the report are only for the operator.
    filter: (path) => !basename(path).startsWith(basename(kept)),
  });
  const forced = copyOf(join(folder, "forced"));
  const state = await runCatalog(forced, { deployment: "new", id: 3 });
  const json = `${JSON.stringify({ state }, null, 2)}\n`;
  writeFileSync(join(folder, "expected.json"), json);
}

/**
 * Returns true if the repair of a set has fenced its tenant, because the lost entry
 * of the catalog may have moved it. Earlier releases did not.
 */
export function hasFencingRepair(version: string): boolean {
  return !["0.1.0-format1", "0.1.0"].includes(version);
}

/** Writes one host of two, which has no quorum by itself. */
async function writeSurvivor(directory: string): Promise<void> {
  const network = new MemoryNetwork();
  const start = (address: string, storage: Storage) =>
    RaftHost.start({
      deployment: "golden",
      address,
      storage,
      transport: network.transport(),
      log: false,
    });
  await using survivor = await start("a:1", smallWal(directory));
  await using lost = await start("b:1", new MemoryStorage());
  const members = [...MEMBER.members, { id: 2, address: "b:1" }];
  const options = { ...MEMBER, members, newMachine: newTables };
  const [catalog] = await Promise.all([
    startCatalog(survivor, options),
    startCatalog(lost, { ...options, id: 2 }),
  ]);
  const group = await catalog.create("orders");
  await group.commands.add(1);
  await group.snapshot();
  await group.commands.add(2);
  // The repair may lose the end of the log, which nothing depends on.
  for (const key of ["a", "b"]) {
    await catalog.member.propose({ type: "delete", key });
  }
}

function damageLastRecord(directory: string): void {
  const segments = readdirSync(directory).filter((name) => /\.wal$/.test(name));
  const file = join(directory, present(segments.sort().at(-1)));
  const bytes = readFileSync(file);
  const last = bytes.findLastIndex((byte) => byte !== 0);
  writeFileSync(file, bytes.with(last, present(bytes[last]) ^ 0x55));
}
