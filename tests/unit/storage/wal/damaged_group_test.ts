/** Tests that damage to one group's data stops only that group. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { type GroupOptions, RaftHost } from "../../../../mod.ts";
import { TOMBSTONE_GROUP } from "../../../../src/codec/host_records.ts";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type {
  OpenedStorage,
  StorageIdentity,
} from "../../../../src/contracts/storage.ts";
import { startCustomMember } from "../../../../src/member/start_member.ts";
import {
  append,
  commands,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import { DEPLOYMENT, walOn } from "../../../support/storage/wal/fixtures.ts";
import {
  dropThrough,
  newLog,
  takeSnapshot,
} from "../../../support/storage/wal/steps.ts";

const ADDRESS = "host-1:1";

function hostOptions(disk: FakeFileSystem) {
  return {
    log: false as const,
    deployment: DEPLOYMENT,
    address: ADDRESS,
    storage: walOn(disk),
    transport: new MemoryNetwork().transport(),
    tuning: { tickMs: 10 },
  };
}

function groupOptions(
  group: number,
): GroupOptions<string, number, null, string[]> {
  return {
    group,
    id: 1,
    members: [{ id: 1, address: ADDRESS }],
    machine: new Journal(),
    limits: { timeoutMs: 60_000 },
  };
}

/** Returns a command that fills a third of a segment. */
function makeCommand(group: number, number: number): string {
  return `${group}/${number}`.padEnd(300, ".");
}

/**
 * Runs single members of some groups until the log has several segments. Then
 * stops them and flips one bit of the first command of the last group.
 */
async function damagedDisk(...groups: readonly number[]) {
  const disk = new FakeFileSystem();
  const host = await RaftHost.start(hostOptions(disk));
  for (const number of groups) {
    const group = await host.startGroup(groupOptions(number));
    for (let i = 0; i < 9; i++) await group.propose(makeCommand(number, i));
  }
  await host.stop();
  const wanted = makeCommand(groups.at(-1) ?? 0, 0);
  for (const path of disk.paths()) {
    const at = Buffer.from(disk.get(path)).indexOf(wanted);
    if (at < 0) continue;
    const content = disk.get(path);
    content[at] = (content[at] ?? 0) ^ 1;
    return { disk, path, at };
  }
  throw new Error("No file contains the command");
}

describe("A host with a damaged entry in one group's log", () => {
  it("starts the other groups, and refuses the damaged one until it is destroyed", async () => {
    const { at, disk, path } = await damagedDisk(1, 7);
    const host = await RaftHost.start(hostOptions(disk));
    for (let attempt = 0; attempt < 2; attempt++) {
      const start = () => host.startGroup(groupOptions(7));
      const error = await assertRejects(start, RaftError);
      assertEquals([error.code, error.file], ["corrupt", path]);
      assert(error.offset !== undefined && error.offset < at);
    }
    const group = await host.startGroup(groupOptions(1));
    const wanted = Array.from({ length: 9 }, (_, i) => makeCommand(1, i));
    assertEquals(await group.read(null), wanted);
    await host.destroyGroup(7, { wholeGroup: true });
    const again = await host.startGroup(groupOptions(7));
    assertEquals(await again.read(null), []);
    await host.stop();
  });

  it("starts all other groups if the disk cannot read the entry", async () => {
    const { at, disk, path } = await damagedDisk(1, 7);
    const files = new Set<number>();
    const open = disk.open.bind(disk);
    disk.open = (name, mode) => {
      const file = open(name, mode);
      if (name === path) files.add(file);
      return file;
    };
    const read = disk.read.bind(disk);
    disk.read = (file, bytes, position) =>
      // In this small segment, the header is read together with the entry.
      files.has(file) && position > 0 && position <= at &&
        at < position + bytes.length
        ? Promise.reject(new SystemError("EIO", "read"))
        : read(file, bytes, position);
    const host = await RaftHost.start(hostOptions(disk));
    const error = await assertRejects(
      () => host.startGroup(groupOptions(7)),
      RaftError,
      "EIO",
    );
    assertEquals(error.code, "storageFailed");
    const group = await host.startGroup(groupOptions(1));
    assertEquals((await group.read(null)).length, 9);
    await host.stop();
  });

  it("does not start if the damaged group holds the tombstones (H80)", async () => {
    const damage = new RaftError("corrupt", "a wrong checksum");
    class DamagedStorage extends MemoryStorage {
      override async open(identity: StorageIdentity): Promise<OpenedStorage> {
        const opened = await super.open(identity);
        await this.write([createGroup(TOMBSTONE_GROUP)]);
        const stored = await this.readGroup(TOMBSTONE_GROUP);
        assert(stored !== undefined);
        return { ...opened, groups: [{ ...stored, damage }] };
      }
    }
    const options = hostOptions(new FakeFileSystem());
    const storage = new DamagedStorage();
    const start = () => RaftHost.start({ ...options, storage });
    assertEquals(await assertRejects(start, RaftError), damage);
  });

  it("does not start with startCustomMember()", async () => {
    const { disk, path } = await damagedDisk(1);
    const start = () =>
      startCustomMember({ ...hostOptions(disk), ...groupOptions(1) });
    const error = await assertRejects(start, RaftError);
    assertEquals([error.code, error.file], ["corrupt", path]);
  });
});

describe("WalStorage with damaged data of one group", () => {
  it("opens despite damage to a group's only usable snapshot, and keeps that group's files (H54)", async () => {
    const { disk, storage } = await newLog({ groups: 2, entries: 20 });
    await dropThrough(storage, 1, 12);
    // This snapshot was received, but never installed.
    await takeSnapshot(storage, 1, metaAt(30, 1));
    await storage.write([append(2, commands(1, 1, 3))]);
    await storage.close();
    const path = disk.paths().find((one) => one.includes("12-1.snap")) ?? "";
    disk.get(path).fill(7, 150, 160);
    const snapshots = () => disk.paths().filter((one) => /snap/.test(one));
    const before = snapshots();
    assertEquals(before.length, 2);
    for (let attempt = 0; attempt < 2; attempt++) {
      const again = walOn(disk);
      const { groups } = await again.open({ deployment: DEPLOYMENT });
      const [one, two] = groups;
      assertEquals([one?.damage?.code, one?.damage?.file], ["corrupt", path]);
      assertEquals([one?.firstIndex, one?.lastIndex], [13, 20]);
      assertEquals([two?.damage, two?.tail], [undefined, commands(1, 1, 3)]);
      assertEquals((await again.readGroup(1))?.damage, one?.damage);
      await again.close();
      assertEquals(snapshots(), before);
    }
  });

  it("forgets the damage when the group is destroyed and created again", async () => {
    const { disk } = await damagedDisk(1, 7);
    const storage = walOn(disk);
    const { groups } = await storage.open({ deployment: DEPLOYMENT });
    assertEquals(groups.map(({ damage }) => damage?.code), [
      undefined,
      "corrupt",
    ]);
    assertEquals(groups[1]?.tail, []);
    await storage.destroyGroup(7);
    await storage.write([createGroup(7)]);
    assertEquals((await storage.readGroup(7))?.damage, undefined);
    await storage.close();
  });
});
