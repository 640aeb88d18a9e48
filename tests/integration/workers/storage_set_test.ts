/** Tests a host with workers whose storages change between two starts. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import { RaftHost } from "../../../src/host/raft_host.ts";
import { WorkerHost } from "../../../src/workers/mod.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { LocalThread, SilentTransport } from "./local_thread.ts";
import { machines } from "../../support/workers/machines.ts";

const common = {
  deployment: "workers",
  address: "127.0.0.1:1",
  tuning: { tickMs: 10 },
};
const members = [{ id: 1, address: common.address }];

/**
 * Starts a host with one worker per disk, and appends a line to groups 1 and 2.
 * Returns the number of lines in each group.
 */
async function append(
  disks: readonly MemoryStorage[],
  lostStorages?: readonly string[],
): Promise<number[]> {
  const host = await WorkerHost.start<typeof machines>({
    log: false,
    ...common,
    lostStorages,
    workers: disks.length,
    transport: new SilentTransport(),
    newWorker: () =>
      new LocalThread({
        machines,
        storage: (worker) => disks[worker]?.attach() ?? new MemoryStorage(),
        transport: () => new SilentTransport(),
      }),
  });
  const counts: number[] = [];
  for (const group of [1, 2]) {
    const options = { group, id: 1, members, machine: "journal" } as const;
    const journal = await host.startGroup(options);
    counts.push((await journal.propose("line")).result);
  }
  await host.stop();
  return counts;
}

async function expectRefusal(start: Promise<unknown>): Promise<string> {
  const error = await assertRejects(() => start, RaftError);
  assertEquals(error.code, "identityMismatch");
  return error.message;
}

/** Returns the disks of a host that has run with two workers. */
async function usedDisks(): Promise<[MemoryStorage, MemoryStorage]> {
  const [first, second] = [new MemoryStorage(), new MemoryStorage()];
  assertEquals(await append([first, second]), [1, 1]);
  return [first, second];
}

describe("The storages of a WorkerHost", () => {
  it("must all be present, and are intact after a refused start", async () => {
    const [first, second] = await usedDisks();
    const [, foreign] = await usedDisks();
    const empty = new MemoryStorage();
    const wrong = [
      [first],
      [second],
      [first, empty],
      [first, foreign],
      [first, second, second.copy()],
    ];
    for (const disks of wrong) await expectRefusal(append(disks));
    assertEquals(await append([first, second]), [2, 2]);
  });

  it("can be reordered and added to, but not removed", async () => {
    const [first, second] = await usedDisks();
    const third = new MemoryStorage();
    assertEquals(await append([second, first]), [2, 2]);
    assertEquals(await append([third, first, second]), [3, 3]);
    await expectRefusal(append([first, second]));
  });

  it("are refused by a host without workers", async () => {
    const [storage] = await usedDisks();
    const transport = new SilentTransport();
    await expectRefusal(RaftHost.start({ ...common, storage, transport }));
  });

  it("can be declared lost one by one, using the id from the error", async () => {
    const [first] = await usedDisks();
    const message = await expectRefusal(append([first]));
    const lost = JSON.parse(/lostStorages: (.*)`/.exec(message)?.[1] ?? "");
    assertEquals(await append([first, new MemoryStorage()], lost), [2, 1]);
    // The option does not cover the storage that replaced the lost one.
    await expectRefusal(append([first], lost));
  });
});

describe("A purge on a WorkerHost", () => {
  it("reaches a worker whose only group was destroyed", async () => {
    const purged: number[] = [];
    const host = await WorkerHost.start<typeof machines>({
      log: false,
      ...common,
      workers: 2,
      transport: new SilentTransport(),
      newWorker: () =>
        new LocalThread({
          machines,
          storage: (worker) =>
            new class extends MemoryStorage {
              override purge(group: number): Promise<void> {
                purged.push(worker);
                return super.purge(group);
              }
            }(),
          transport: () => new SilentTransport(),
        }),
    });
    try {
      const options = { id: 1, members, machine: "journal" } as const;
      const kept = await host.startGroup({ ...options, group: 1 });
      const gone = await host.startGroup({ ...options, group: 2 });
      await kept.purge();
      await gone.stop();
      await host.destroyGroup(2);
      purged.length = 0;
      await kept.purge();
      assertEquals(purged, [0, 1]);
    } finally {
      await host.stop();
    }
  });
});
