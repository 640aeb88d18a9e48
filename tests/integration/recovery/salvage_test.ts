/**
 * Tests what `repair` keeps if snapshots are newer than the damage in the log,
 * and which groups it reports as lost.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import fs, { existsSync, readdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { dump } from "../../../src/recovery/inspect/dump.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { planRepair, repair } from "../../../src/recovery/repair/repair.ts";
import { verify } from "../../../src/recovery/inspect/verify.ts";
import { KvMachine } from "@balsa/raft/machines/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import {
  hostRecordEntry,
  TOMBSTONE_GROUP,
} from "../../../src/codec/host_records.ts";
import {
  CONF,
  ENTRY_COUNT,
  entryAt,
  flip,
  keepSnapshot,
  makeLog,
  openLog,
} from "../../support/recovery/logs.ts";
import {
  contents,
  fill,
  initialMembers,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";
import { until } from "../../support/waiting.ts";

/** Returns the paths of all files with this ending, sorted by name. */
function files(directory: string, ending: ".wal" | ".idx"): string[] {
  return readdirSync(directory).filter((name) => name.endsWith(ending)).sort()
    .map((name) => join(directory, name));
}

/** Removes the second segment, so that no later segment can be read. */
function breakSecond(directory: string): void {
  const [, second = ""] = files(directory, ".wal");
  rmSync(second);
}

async function append(
  storage: WalStorage,
  group: number,
  from: number,
  through: number,
): Promise<void> {
  for (let index = from; index <= through; index++) {
    await storage.write([{ group, entries: [entryAt(group, index)] }]);
  }
}

async function create(
  storage: WalStorage,
  group: number,
  id = 1,
): Promise<void> {
  const snapshot = { index: 0, term: 0, conf: CONF };
  const create = { id, snapshot };
  await storage.write([{ group, create, entries: [] }]);
}

/** Checks that a host refuses to start member 1 of a lost group (H80). */
async function assertRefused(
  site: Site,
  name: string,
  group: number,
): Promise<void> {
  const options = { group, id: 1, members: initialMembers(2) };
  const start = () => site.start(name, "orders", options);
  const error = await assertRejects(start, RaftError);
  assertEquals(error.code, "removedMember");
}

/** Returns the snapshot, the last entry and the hard state of each group. */
async function describeGroups(directory: string): Promise<unknown[]> {
  const { groups } = await inspect(directory);
  return groups.map(({ group, hardState, lastIndex, snapshot }) => {
    const { commit, term } = hardState;
    return { group, snapshot: snapshot?.index, lastIndex, term, commit };
  });
}

describe("repair, if the log is damaged but its snapshots are intact", () => {
  it("keeps a snapshot that is newer than the damage, and the entries after it", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      await keepSnapshot(storage, 1, 90);
      await storage.close();
      breakSecond(directory);
      const { groups, lostGroups } = await repair(directory);
      assertEquals(lostGroups, []);
      const [one, two] = groups;
      assertEquals([one?.group, one?.lastIndex], [1, ENTRY_COUNT]);
      assert(two !== undefined && two.lastIndex > 0 && two.lastIndex < 90);
      const [first] = await describeGroups(directory);
      const wanted = { snapshot: 90, lastIndex: 100, term: 2, commit: 99 };
      assertEquals(first, { group: 1, ...wanted });
      await (await openLog(directory)).close();
      assertEquals((await verify(directory)).problems, []);
    }));

  it("uses snapshots if the log lists entries of deleted segments", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      await append(storage, 2, ENTRY_COUNT + 1, 200);
      // The records that drop the first entries come after the damage.
      for (const [group, index] of [[1, 100], [2, 130]] as const) {
        await keepSnapshot(storage, group, index);
        await storage.compact(group, index);
      }
      const [first = ""] = files(directory, ".wal");
      await until(() => !existsSync(first));
      await storage.close();
      breakSecond(directory);
      const { lostGroups } = await repair(directory);
      assertEquals(lostGroups, []);
      const [one, two] = (await inspect(directory)).groups;
      assertEquals([one?.snapshot?.index, one?.lastIndex], [100, 100]);
      // How many later entries are left depends on which segments were deleted.
      assertEquals(two?.snapshot?.index, 130);
    }));

  it("keeps later entries if only the start of the log is damaged", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      for (const group of [1, 2]) await keepSnapshot(storage, group, 90);
      await storage.close();
      const [first = ""] = files(directory, ".wal");
      flip(first, 3);
      const { groups, lostGroups } = await repair(directory);
      assertEquals(lostGroups, []);
      assertEquals(groups.map(({ lastIndex }) => lastIndex), [100, 100]);
      for (const group of [1, 2]) {
        const found: number[] = [];
        for await (const { index } of dump(directory, { group })) {
          found.push(index);
        }
        assertEquals(found, [91, 92, 93, 94, 95, 96, 97, 98, 99, 100]);
      }
    }));
});

describe("repair of a log with intact entries after the damage", () => {
  /** Damages the data of one entry, which must be in the first segment. */
  function spoil(directory: string, group: number, index: number): void {
    const [segment = ""] = files(directory, ".wal");
    const entry = entryAt(group, index);
    assert(entry.type === "command");
    const at = fs.readFileSync(segment).indexOf(entry.data);
    assert(at > 0);
    flip(segment, at);
  }

  /** Creates a log whose frames contain entries of one group only. */
  async function alternate(directory: string): Promise<WalStorage> {
    const storage = new WalStorage({ directory, segmentBytes: 1 << 20 });
    await storage.open({ deployment: "orders" });
    for (const group of [1, 2]) await create(storage, group);
    for (let index = 1; index <= ENTRY_COUNT; index++) {
      for (const group of [1, 2]) await append(storage, group, index, index);
    }
    return storage;
  }

  async function readIndexes(directory: string, group: number) {
    const indexes: number[] = [];
    for await (const entry of dump(directory, { group })) {
      const wanted = entryAt(group, entry.index);
      assertEquals(entry.term, wanted.term);
      indexes.push(entry.index);
    }
    return { first: indexes[0], last: indexes.at(-1), count: indexes.length };
  }

  it("keeps all entries of a group whose entries are undamaged", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await (await alternate(directory)).close();
      spoil(directory, 2, 30);
      const { groups } = await repair(directory);
      assertEquals(groups.map(({ lastIndex }) => lastIndex), [ENTRY_COUNT, 29]);
      const all = { first: 1, last: ENTRY_COUNT, count: ENTRY_COUNT };
      assertEquals(await readIndexes(directory, 1), all);
      assertEquals((await verify(directory)).problems, []);
    }));

  it("keeps later entries if a snapshot covers the lost ones", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await alternate(directory);
      await keepSnapshot(storage, 2, 40);
      await storage.close();
      spoil(directory, 2, 30);
      const { groups } = await repair(directory);
      const ends = groups.map(({ lastIndex }) => lastIndex);
      assertEquals(ends, [ENTRY_COUNT, ENTRY_COUNT]);
      const rest = { first: 41, last: ENTRY_COUNT, count: ENTRY_COUNT - 40 };
      assertEquals(await readIndexes(directory, 2), rest);
      await (await openLog(directory)).close();
    }));

  it("drops later entries if the damaged records may have truncated the log", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await openLog(directory);
      await create(storage, 1);
      await append(storage, 1, 1, 20);
      const write = async (index: number, byte: number) => {
        const data = new Uint8Array(200).fill(byte);
        const entry = { type: "command", term: 3, index, data } as const;
        await storage.write([{ group: 1, entries: [entry] }]);
      };
      // A new leader replaces entry 20. Only this write is lost.
      await write(20, 250);
      await write(21, 251);
      await storage.close();
      const [segment = ""] = files(directory, ".wal");
      const lost = new Uint8Array(200).fill(250);
      flip(segment, fs.readFileSync(segment).indexOf(lost));
      const { groups: [saved] } = await repair(directory);
      assertEquals(saved?.lastIndex, 20);
    }));
});

describe("repair of a single member with two groups", () => {
  it("loses nothing if a snapshot covers the damaged entry", () =>
    withSite(async (site) => {
      const options = { id: 1, members: initialMembers(1) };
      const start = async () => {
        const running = await site.start("member", "orders", options);
        const machine = new KvMachine();
        const startSeven = () =>
          running.host.startGroup({ ...options, group: 7, machine });
        return { running, one: running.group, startSeven };
      };
      const before = await start();
      await fill(before.one, "old", 10);
      await before.one.snapshot();
      await fill(await before.startSeven(), "seven", 5);
      await site.stop(before.running);
      // Both groups continue in a new term.
      const later = await start();
      const seven = await later.startSeven();
      await Promise.all([fill(later.one, "new", 3), fill(seven, "new", 3)]);
      const wanted = [await contents(later.one), await contents(seven)];
      await site.stop(later.running);
      const [segment = ""] = files(site.path("member"), ".wal");
      flip(segment, fs.readFileSync(segment).indexOf("value of old3"));
      const { lostGroups } = await repair(site.path("member"));
      assertEquals(lostGroups, []);
      const after = await start();
      const found = [after.one, await after.startSeven()];
      assertEquals(await Promise.all(found.map((it) => contents(it))), wanted);
    }));
});

describe("repair of a member whose directory is not registered yet", () => {
  it("does not let it rejoin its group (H80)", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await (await makeLog(directory)).close();
      breakSecond(directory);
      await repair(directory);
      const start = () => site.start("log", "orders", { id: 1 });
      const error = await assertRejects(start, RaftError);
      assertEquals(error.code, "replacedDisk");
    }));
});

describe("repair of tombstones", () => {
  it("keeps existing tombstones when it adds one for a lost group (H80)", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      await create(storage, TOMBSTONE_GROUP);
      const entries = [hostRecordEntry(1, { group: 11, id: 1 })];
      await storage.write([{ group: TOMBSTONE_GROUP, entries }]);
      await keepSnapshot(storage, 1, 90);
      await storage.compact(1, 80);
      await storage.close();
      const { snapshots: [snapshot] } = await inspect(directory);
      assert(snapshot !== undefined);
      flip(snapshot.file, snapshot.bytes - 30);
      assertEquals((await repair(directory)).lostGroups, [1]);
      for (const group of [1, 11]) await assertRefused(site, "log", group);
    }));

  it("keeps the tombstones after a damaged one", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await openLog(directory);
      for (const group of [1, TOMBSTONE_GROUP]) await create(storage, group);
      await append(storage, 1, 1, 3);
      for (const index of [1, 2, 3]) {
        const entries = [hostRecordEntry(index, { group: 10 + index, id: 1 })];
        await storage.write([{ group: TOMBSTONE_GROUP, entries }]);
      }
      await storage.close();
      const [segment = ""] = files(directory, ".wal");
      const second = new Uint8Array([3, 0, 0, 0, 0x82, 12, 1]);
      flip(segment, fs.readFileSync(segment).indexOf(second));
      await repair(directory);
      for (const group of [11, 13]) await assertRefused(site, "log", group);
    }));
});

describe("repair of a frame with the records of several groups", () => {
  it("truncates at most one group, whichever byte is damaged", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await openLog(directory);
      const groups = [1, 2, 3];
      for (const group of groups) await create(storage, group);
      const [segment = ""] = files(directory, ".wal");
      const ends: number[] = [];
      for (let index = 1; index <= 4; index++) {
        await storage.write(groups.map((group) => (
          { group, entries: [entryAt(group, index)] }
        )));
        ends.push(fs.readFileSync(segment).findLastIndex((it) => it !== 0));
      }
      await storage.close();
      const [, start = 0, end = 0] = ends;
      // The header of the segment, then the frame with the third entries.
      const offsets = [3, 20, 60];
      for (let at = start + 1; at <= end; at += 13) offsets.push(at);
      // The length of the frame's first record.
      offsets.push(start + 37, start + 40);
      for (const offset of offsets) {
        flip(segment, offset);
        const plan = await planRepair(directory);
        flip(segment, offset);
        const kept = plan.groups.map(({ lastIndex }) => lastIndex).sort();
        const isHeader = offset <= start + 32;
        assertEquals(kept, [isHeader ? 4 : 2, 4, 4], `byte ${offset}`);
      }
    }));

  it("does not merge the logs of two groups that had the same id", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await openLog(directory);
      for (const group of [1, 2]) await create(storage, group);
      for (const group of [1, 2]) await append(storage, group, 1, 4);
      const [segment = ""] = files(directory, ".wal");
      const end = () => fs.readFileSync(segment).findLastIndex((it) => it > 0);
      const from = end() + 1;
      await storage.destroyGroup(2);
      await create(storage, 2);
      await append(storage, 2, 1, 4);
      const to = end() + 1;
      await append(storage, 2, 5, 60);
      await storage.close();
      fs.writeFileSync(segment, fs.readFileSync(segment).fill(0, from, to));
      for (const index of files(directory, ".idx")) rmSync(index);
      const { groups, lostGroups } = await planRepair(directory);
      assertEquals([groups.map(({ group }) => group), lostGroups], [[1], [2]]);
    }));
});

describe("repair of a log with groups that were created after the damage", () => {
  it("keeps them, or reports them as lost if too little survives", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      await create(storage, 3);
      await append(storage, 3, 1, ENTRY_COUNT);
      await create(storage, 4);
      await append(storage, 4, 1, 5);
      await keepSnapshot(storage, 4, 5);
      await storage.close();
      breakSecond(directory);
      const { groups: all } = await planRepair(directory);
      const ends = all.slice(2).map((it) => [it.group, it.lastIndex]);
      assertEquals(ends, [[3, ENTRY_COUNT], [4, 5]]);
      // Only the index files and the snapshots are left.
      for (const segment of files(directory, ".wal").slice(1)) rmSync(segment);
      const { groups, lostGroups, unprotectedGroups } = await repair(directory);
      assertEquals(groups.map(({ group }) => group), [1, 2]);
      assertEquals([lostGroups, unprotectedGroups], [[3, 4], []]);
      for (const group of lostGroups) await assertRefused(site, "log", group);
    }));

  it("neither restores nor reports groups that were destroyed after the damage", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      await create(storage, 3);
      await storage.destroyGroup(3);
      await storage.destroyGroup(2);
      await storage.close();
      breakSecond(directory);
      const { groups, lostGroups } = await repair(directory);
      assertEquals(groups.map(({ group }) => group), [1]);
      assertEquals(lostGroups, []);
    }));
});

describe("repair of a log that has lost a group's create record", () => {
  /**
   * Creates group 3, writes to it and damages the record that created it.
   * Returns the path of the segment with this record.
   */
  async function spoilCreation(
    directory: string,
    write: (storage: WalStorage) => Promise<void>,
  ): Promise<string> {
    await (await makeLog(directory)).close();
    const storage = await openLog(directory);
    await create(storage, 3);
    const segment = files(directory, ".wal").at(-1) ?? "";
    const end = fs.readFileSync(segment).findLastIndex((byte) => byte !== 0);
    await append(storage, 3, 1, 5);
    await write(storage);
    await storage.close();
    flip(segment, end);
    return segment;
  }

  it("recovers the member id from the segment's index file", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const segment = await spoilCreation(
        directory,
        (storage) => append(storage, 3, 6, ENTRY_COUNT),
      );
      breakSecond(directory);
      // The later segments begin with checkpoints, which contain the member.
      files(directory, ".wal").filter((it) => it > segment)
        .forEach((it) => rmSync(it));
      const { lostGroups, unprotectedGroups } = await repair(directory);
      assertEquals([lostGroups, unprotectedGroups], [[3], []]);
      await assertRefused(site, "log", 3);
    }));

  it("recovers the member id from the storage id in the configuration", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await spoilCreation(directory, async (storage) => {
        const { storageId } = await inspect(directory);
        const storageIds = [{ id: 1, storageId }];
        const conf = { index: 5, conf: { ...CONF, storageIds } };
        await storage.write([{ group: 3, conf, entries: [] }]);
      });
      const { lostGroups, unprotectedGroups } = await repair(directory);
      assertEquals([lostGroups, unprotectedGroups], [[3], []]);
      await assertRefused(site, "log", 3);
    }));

  it("warns that a member with an unknown id cannot be kept from restarting", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await spoilCreation(directory, () => Promise.resolve());
      const { lostGroups, unprotectedGroups } = await planRepair(directory);
      assertEquals([lostGroups, unprotectedGroups], [[3], [3]]);
    }));
});

describe("repair of a log with a group that was replaced after the damage", () => {
  it("does not restore the former member of the group", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      await storage.destroyGroup(2);
      await create(storage, 2, 5);
      await storage.close();
      breakSecond(directory);
      const { groups, lostGroups } = await repair(directory);
      const two = groups.find(({ group }) => group === 2);
      assertEquals([two?.id, two?.lastIndex, lostGroups], [5, 0, []]);
    }));
});

describe("The report of a repair", () => {
  it("does not report the repair itself as the lock holder", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await (await makeLog(directory)).close();
      breakSecond(directory);
      const { verification } = await repair(directory);
      assertEquals(verification.heldBy, null, `this is ${process.pid}`);
    }));
});

/** Runs `work` on a disk that cannot read one block of a file. */
async function withBadBlock(
  file: string,
  offset: number,
  work: () => Promise<void>,
): Promise<void> {
  const handles = new Set<number>();
  const { openSync, readSync } = fs;
  Object.assign(fs, {
    openSync: (...args: Parameters<typeof openSync>) => {
      const handle = openSync(...args);
      if (args[0] === file) handles.add(handle);
      else handles.delete(handle);
      return handle;
    },
    readSync: (
      handle: number,
      bytes: Uint8Array,
      at: number,
      length: number,
      position: number,
    ) => {
      const isBad = handles.has(handle) && position < offset + 4_096 &&
        position + length > offset;
      if (isBad) throw Object.assign(new Error("bad block"), { code: "EIO" });
      return readSync(handle, bytes, at, length, position);
    },
  });
  try {
    await work();
  } finally {
    Object.assign(fs, { openSync, readSync });
  }
}

describe("A block that the disk cannot read", () => {
  it("can be repaired like other damage", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await (await makeLog(directory)).close();
      const all = files(directory, ".wal");
      const cases = [
        { file: all[1] ?? "", isLossy: true },
        // This block is after the end of the log.
        { file: all.at(-1) ?? "", isLossy: false },
      ];
      for (const { file, isLossy } of cases) {
        await withBadBlock(file, 4_096, async () => {
          const { problems, verdict } = await verify(directory);
          assertEquals(verdict.type, "refused");
          assert(
            problems.some((it) => it.file === file && it.offset === 4_096),
          );
          const { dropped, groups, isNeeded } = await planRepair(directory);
          assert(isNeeded);
          assert(dropped.some((it) => it.file === file && it.offset === 4_096));
          for (const { lastIndex } of groups) {
            assertEquals(lastIndex < ENTRY_COUNT, isLossy);
            assert(lastIndex > 10);
          }
          assertEquals(groups.length, 2);
        });
      }
      await withBadBlock(all[1] ?? "", 4_096, async () => {
        await repair(directory);
      });
      await (await openLog(directory)).close();
    }));
});

describe("A damaged entry covered by a snapshot", () => {
  it("does not prevent opening, because no repair would help", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      await keepSnapshot(storage, 1, 90);
      await keepSnapshot(storage, 2, 90);
      await storage.close();
      const [, second = ""] = files(directory, ".wal");
      flip(second, 2_000);
      assertEquals((await planRepair(directory)).isNeeded, false);
      const again = await openLog(directory);
      const [one] = await again.read({
        group: 1,
        from: 91,
        through: 91,
        maxBytes: 1,
      });
      assertEquals(one, entryAt(1, 91));
      await again.close();
    }));
});
