/**
 * Tests the log and its snapshots on a failing disk. A run stores, receives,
 * replaces and removes snapshots, and deletes segments. It also destroys a group
 * and creates it again. One, three or all remaining disk operations fail,
 * starting at any operation of the run. Afterwards, no file may be open, and all
 * acknowledged data must exist, but no data of the destroyed group (H44, H51,
 * H54, H56).
 */
import { dirname, join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftHost } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork } from "@balsa/raft/testing";
import { RaftError } from "../../../../../src/contracts/errors.ts";
import type { Storage } from "../../../../../src/contracts/storage.ts";
import {
  append,
  commands,
  createGroup,
  metaAt,
} from "../../../../../src/testing/suites/storage_samples.ts";
import { STRIDE } from "../../../../support/effort.ts";
import {
  FakeFileSystem,
  type Operation,
  SystemError,
} from "../../../../support/storage/wal/fake_file_system.ts";
import { makeData, readAll } from "../snapshot_fixtures.ts";
import {
  DEPLOYMENT,
  DIRECTORY,
  segmentFile,
  walOn,
} from "../../../../support/storage/wal/fixtures.ts";
import { openOn, waitForIdle } from "../../../../support/storage/wal/steps.ts";

/** Distinguishes group 1 from the new group that later gets the same id. */
type Life = "first" | "second";

/** Everything that was acknowledged. */
interface Acknowledged {
  life: Life;
  /** True if `destroyGroup` was called for group 1. */
  isLeaving: boolean;
  readonly last: Map<number, number>;
  /** The highest index that the run has tried to write to each group. */
  readonly tried: Map<number, number>;
  readonly snapshot: Map<number, number>;
  /** Number of failed steps. */
  failures: number;
}

function makeState(group: number, index: number, life: Life): Uint8Array {
  return makeData(group * 1000 + index + (life === "first" ? 0 : 500), 3_000);
}

/** Stores a snapshot. If `token` is given, interrupts the transfer once. */
async function take(
  storage: Storage,
  group: number,
  index: number,
  { life = "first", token }: { life?: Life; token?: string } = {},
): Promise<void> {
  const data = makeState(group, index, life);
  const begin = () =>
    storage.snapshotWriter(group, metaAt(index, 1), { token });
  if (token !== undefined) {
    const writer = await begin();
    await writer.write(data.subarray(writer.offset, 1_000));
    await writer.suspend();
  }
  const writer = await begin();
  try {
    await writer.write(data.subarray(writer.offset));
    await writer.commit();
  } finally {
    await writer.abort();
  }
}

/**
 * Opens the storage and runs all steps with two groups. Ignores the errors of
 * failed steps.
 */
async function live(
  storage: Storage,
  done: Acknowledged,
): Promise<void> {
  const step = async (work: () => Promise<void>, note = () => {}) => {
    try {
      await work();
      note();
    } catch (error) {
      // After a failed step, the log is missing data that later steps expect.
      const isExpected = error instanceof RaftError ||
        done.failures > 0 && error instanceof RangeError;
      if (!isExpected) throw error;
      done.failures++;
    }
  };
  const fill = (group: number, from: number, to: number, bytes = 40) => {
    done.tried.set(group, Math.max(done.tried.get(group) ?? 0, to));
    return step(
      () => storage.write([append(group, commands(1, from, to, bytes))]),
      () => done.last.set(group, to),
    );
  };
  const snapshot = (group: number, index: number) =>
    step(
      () => take(storage, group, index, { life: done.life }),
      () => done.snapshot.set(group, index),
    );
  await step(async () => void await storage.open({ deployment: DEPLOYMENT }));
  if (done.failures > 0) return;
  await step(() => storage.write([createGroup(1), createGroup(2)]), () => {
    done.last.set(1, 0).set(2, 0);
  });
  await fill(1, 1, 10);
  await fill(2, 1, 4);
  await snapshot(1, 5);
  await step(() => storage.compact(1, 4));
  done.tried.set(2, 20);
  await step(async () => {
    await take(storage, 2, 20, { token: "t" });
    await storage.write([{ group: 2, entries: [], snapshot: metaAt(20, 1) }]);
  }, () => {
    done.last.set(2, 20);
    done.snapshot.set(2, 20);
  });
  await snapshot(1, 9);
  await snapshot(1, 9);
  await snapshot(1, 10);
  await step(() => storage.compact(1, 10));
  // This entry is larger than a segment.
  await fill(1, 11, 11, 2_000);
  await waitForIdle();
  done.isLeaving = true;
  await step(() => storage.destroyGroup(1));
  await step(() => storage.write([createGroup(1)]), () => {
    done.life = "second";
    done.isLeaving = false;
    done.last.set(1, 0);
    done.snapshot.delete(1);
  });
  if (done.life === "first") return;
  await fill(1, 1, 10);
  await snapshot(1, 5);
}

/** Reopens the storage and checks that all acknowledged data exists. */
async function assertSound(
  disk: FakeFileSystem,
  done: Acknowledged,
): Promise<void> {
  const storage = walOn(disk);
  const { groups } = await storage.open({ deployment: DEPLOYMENT });
  for (const [group, last] of done.last) {
    const stored = groups.find((one) => one.group === group);
    if (stored === undefined || done.isLeaving && group === 1) {
      assert(done.isLeaving && group === 1, `group ${group} is missing`);
      continue;
    }
    assert(stored.lastIndex >= last, "entries are missing");
    const tried = done.tried.get(group) ?? 0;
    assert(stored.lastIndex <= tried, "there are unknown entries");
    const index = done.snapshot.get(group) ?? 0;
    assert(stored.snapshot.index >= index, "a snapshot is missing");
  }
  for (const { group, snapshot: { index } } of groups) {
    const reader = await storage.snapshotReader(group);
    assertEquals(reader?.meta.index ?? 0, index);
    if (reader === undefined) continue;
    const data = await readAll(reader);
    reader.release?.();
    const life = group === 1 ? done.life : "first";
    assertEquals(
      data,
      makeState(group, index, life),
      "the data belongs to the destroyed group",
    );
  }
  await storage.close();
}

/** Returns an error code for each operation that must fail. */
type Fault = (at: number, type: Operation["type"]) => string | undefined;

/** Performs a run with failing operations. */
async function run(
  fault: Fault,
): Promise<{
  readonly disk: FakeFileSystem;
  readonly count: number;
  readonly failures: number;
}> {
  const disk = new FakeFileSystem();
  disk.forgetsFailedSyncs = true;
  const done: Acknowledged = {
    life: "first",
    isLeaving: false,
    last: new Map(),
    tried: new Map(),
    snapshot: new Map(),
    failures: 0,
  };
  let count = 0;
  disk.onOperation = ({ path, type }) => {
    const code = fault(count++, type);
    if (code !== undefined) throw new SystemError(code, path);
  };
  const storage = walOn(disk);
  await live(storage, done);
  await storage.close();
  disk.onOperation = () => {};
  assertEquals(disk.openCount, 0, "files are left open");
  for (const kept of [0, Infinity]) {
    const keep = (most: number) => Math.min(kept, most);
    const after = disk.crash({ keepBytes: keep, keepNames: keep });
    await assertSound(after, done);
  }
  await assertSound(disk.kill(), done);
  return { disk, count, failures: done.failures };
}

/**
 * Performs one run per `stride` operations, with failures starting at that
 * operation. `lengthAt` says how many fail in a row.
 */
async function failEach(
  { code, lengthAt, stride, types }: {
    readonly code: string;
    readonly lengthAt: (at: number) => number;
    readonly stride: number;
    readonly types?: readonly Operation["type"][] | undefined;
  },
): Promise<void> {
  const whole = await run(() => undefined);
  assertEquals(whole.failures, 0);
  const isFreed = !whole.disk.paths().includes(segmentFile(1));
  assert(isFreed, "no segment was deleted");
  let failures = 0;
  for (let first = 0; first < whole.count; first += stride) {
    const last = first + lengthAt(first) - 1;
    const fault: Fault = (at, type) =>
      at >= first && at <= last && types?.includes(type) !== false
        ? code
        : undefined;
    try {
      failures += (await run(fault)).failures;
    } catch (cause) {
      throw new Error(`With operation ${first} failing`, { cause });
    }
  }
  assert(failures > 0);
}

const CODES: Readonly<
  Record<string, readonly Operation["type"][] | undefined>
> = {
  EIO: undefined,
  ENOSPC: ["write", "open", "makeDirectory", "rename", "lock", "sync"],
  EMFILE: ["open", "syncDirectory"],
};

describe("WalStorage on a failing disk", () => {
  for (
    const [length, name] of [
      [1, "one operation fails"],
      [3, "three operations in a row fail"],
      [Infinity, "all operations fail from some moment on"],
    ] as const
  ) {
    it(`loses no acknowledged data if ${name}`, () =>
      failEach({ code: "EIO", lengthAt: () => length, stride: STRIDE }));
  }

  for (const [code, types] of Object.entries(CODES)) {
    it(`loses no acknowledged data after ${code}`, () => {
      const lengthAt = (at: number) => at % 2 === 0 ? Infinity : 1;
      const stride = Math.max(5, STRIDE);
      return failEach({ code, lengthAt, stride, types });
    });
  }
});

/** Makes the disk fail when it removes a snapshot. */
function keepSnapshots(disk: FakeFileSystem): void {
  disk.onOperation = ({ type, path }) => {
    if (type === "unlink" && path.endsWith(".snap")) {
      throw new SystemError("EIO", path);
    }
  };
}

describe("A destroyed group whose files cannot be removed", () => {
  it("cannot be recreated while its old snapshots remain (H54)", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk);
    const first = [append(1, commands(1, 1, 10)), createGroup(2)];
    await storage.write([createGroup(1), ...first]);
    await take(storage, 1, 5);
    keepSnapshots(disk);
    const create = () => storage.write([createGroup(1)]);
    for (const call of [() => storage.destroyGroup(1), create, create]) {
      const error = await assertRejects(call, RaftError);
      assertEquals(error.code, "storageFailed");
    }
    await assertRejects(() => storage.destroyGroup(1), RaftError);
    assertEquals(await storage.readGroup(1), undefined);
    // The other groups are not affected.
    await storage.write([append(2, commands(1, 1, 10))]);
    disk.onOperation = () => {};
    await storage.destroyGroup(1);
    await storage.write([createGroup(1), append(1, commands(1, 1, 10))]);
    assertEquals(await storage.snapshotReader(1), undefined);
    await storage.close();
    const again = walOn(disk);
    const { groups } = await again.open({ deployment: DEPLOYMENT });
    assertEquals(groups.map(({ snapshot }) => snapshot.index), [0, 0]);
    await again.close();
  });

  it("does not stop the log when an attempt to recreate it is rejected", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk);
    const entries = append(1, commands(1, 1, 10));
    await storage.write([createGroup(1), entries, createGroup(2)]);
    await take(storage, 1, 5);
    keepSnapshots(disk);
    const destroyed = assertRejects(() => storage.destroyGroup(1), RaftError);
    await assertRejects(() => storage.write([createGroup(1, -1)]), RangeError);
    await storage.write([append(2, commands(1, 1, 10))]);
    await destroyed;
    await storage.close();
  });

  it("does not stop the other members of the host, and can be recreated later", async () => {
    const disk = new FakeFileSystem();
    const address = "a:1";
    const startHost = () =>
      RaftHost.start({
        log: false,
        deployment: DEPLOYMENT,
        address,
        storage: walOn(disk, { segmentBytes: 1 << 20 }),
        transport: new MemoryNetwork().transport(),
        tuning: { tickMs: 10 },
      });
    const start = (host: RaftHost, group: number) => {
      const members = [{ id: 1, address }];
      return host.startGroup({
        group,
        id: 1,
        members,
        machine: new KvMachine(),
      });
    };
    const put = { type: "put", key: "a", value: new Uint8Array(9) } as const;
    const before = await startHost();
    const old = await start(before, 1);
    await old.propose(put);
    await old.snapshot();
    await before.stop();
    const host = await startHost();
    const other = await start(host, 2);
    keepSnapshots(disk);
    const destroy = () => host.destroyGroup(1, { wholeGroup: true });
    for (const call of [destroy, destroy, () => start(host, 1)]) {
      await assertRejects(call, RaftError, "I/O error");
    }
    assertEquals(host.groups(), [1, 2]);
    await other.propose(put);
    disk.onOperation = () => {};
    const again = await start(host, 1);
    const query = { type: "get", key: "a" } as const;
    const answer = await again.read(query);
    assertEquals(answer.type === "get" && answer.item, null);
    await other.propose(put);
    await host.stop();
  });

  it("does not keep the host from starting, and can be recreated later", async () => {
    const disk = new FakeFileSystem();
    // Some network drives create such folders.
    const foreign = join(DIRECTORY, "snapshots", "1", "@eaDir", "file");
    disk.put(foreign, new Uint8Array(1));
    const address = "a:1";
    const host = await RaftHost.start({
      log: false,
      deployment: DEPLOYMENT,
      address,
      storage: walOn(disk, { segmentBytes: 1 << 20 }),
      transport: new MemoryNetwork().transport(),
      tuning: { tickMs: 10 },
    });
    const start = (group: number) => {
      const members = [{ id: 1, address }];
      const machine = new KvMachine();
      return host.startGroup({ group, id: 1, members, machine });
    };
    const other = await start(2);
    const error = await assertRejects(() => start(1), RaftError);
    assertEquals(error.code, "storageFailed");
    const put = { type: "put", key: "a", value: new Uint8Array(9) } as const;
    await other.propose(put);
    disk.remove(foreign);
    disk.remove(dirname(foreign));
    await (await start(1)).propose(put);
    await host.stop();
  });

  it("does not keep the host from starting after an interrupted RaftHost.destroyGroup()", async () => {
    const disk = new FakeFileSystem();
    const address = "a:1";
    const startHost = (storage: Storage) =>
      RaftHost.start({
        log: false,
        deployment: DEPLOYMENT,
        address,
        storage,
        transport: new MemoryNetwork().transport(),
        tuning: { tickMs: 10 },
      });
    const interrupted = walOn(disk, { segmentBytes: 1 << 20 });
    interrupted.destroyGroup = () => Promise.resolve();
    const before = await startHost(interrupted);
    const group = await before.startGroup({
      group: 1,
      id: 1,
      members: [{ id: 1, address }],
      machine: new KvMachine(),
    });
    await group.propose({ type: "put", key: "a", value: new Uint8Array(9) });
    await group.snapshot();
    await group.stop();
    await before.destroyGroup(1);
    await before.stop();
    keepSnapshots(disk);
    const host = await startHost(walOn(disk, { segmentBytes: 1 << 20 }));
    assertEquals(host.groups(), [1]);
    disk.onOperation = () => {};
    await host.destroyGroup(1);
    assertEquals(host.groups(), []);
    await host.stop();
  });
});
