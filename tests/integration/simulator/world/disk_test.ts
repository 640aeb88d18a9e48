import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  EMPTY_CONF,
  type Entry,
  type EntryId,
} from "../../../../src/core/types.ts";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  type GroupDisk,
  SimDisk,
} from "../../../../src/simulator/world/disk.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import type { DiskOptions } from "../../../../src/simulator/options/options.ts";
import { SimRandom } from "../../../../src/simulator/mod.ts";
import {
  storageCases,
  type StorageUnderTest,
} from "../../../../src/testing/mod.ts";
import type { SimProcess } from "../../../../src/simulator/platform/process.ts";
import { VirtualTime } from "../../../../src/simulator/base/virtual_time.ts";
import type { Storage } from "../../../../src/contracts/storage.ts";
import {
  append,
  command,
  createGroup,
  DEPLOYMENT,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  drive,
  newProcess,
  newTime,
  newView,
} from "../../../support/simulator/fixtures.ts";

const OPTIONS: DiskOptions = {
  minFlushMs: 10,
  spreadMs: 0,
  loadMs: 0,
  loadFailRate: 0,
  loadShortRate: 0,
  keepPrefixRate: 0,
};

function newDisk(
  time: VirtualTime,
  options: Partial<DiskOptions> = {},
  seed = 1,
): SimDisk {
  return new SimDisk({
    host: 1,
    time,
    options: { ...OPTIONS, ...options },
    random: new SimRandom(seed),
    marks: new MarkCounter(),
    tailBytes: 1_000,
    isCalm: () => false,
  });
}

/** Returns the durable state of a group. */
function show(disk: SimDisk, group: number): GroupDisk {
  const view = newView();
  disk.show(group, view);
  return view;
}

describe("SimDisk without faults, as a storage", () => {
  let flushes = 0;
  const time = new VirtualTime({
    observe: ({ type }) => {
      if (type === "flushed") flushes++;
    },
    maxSteps: () => Infinity,
  });

  function create(): StorageUnderTest {
    const disk = newDisk(time, { minFlushMs: 1 });
    let process = newProcess(time);
    return {
      attach: () => {
        const own = process;
        const storage = disk.open(own);
        // The calls of a dead process never settle.
        const close = () => own.isOver ? Promise.resolve() : storage.close();
        return { ...storage, close };
      },
      crash: () => {
        process.kill();
        disk.crash();
        process = newProcess(time);
        return Promise.resolve();
      },
      failNextFlush: () => {
        disk.willFail = true;
      },
      damage: () => Promise.reject(new Error("Other tests cover damaged data")),
      fingerprint: () => Promise.resolve(`${flushes}`),
      dispose: () => Promise.resolve(),
    };
  }

  const cases = storageCases({ create, snapshots: true })
    // This case damages files, which the simulated disk does not have. Tests
    // below cover damaged entries and snapshots.
    .filter(({ name }) => !name.startsWith("damaged data causes"));
  for (const { name, run } of cases) {
    it(name, () => drive(time, run()));
  }
});

/** A disk with one group, and the process that uses the disk. */
class Setup {
  readonly time = newTime();
  readonly disk: SimDisk;
  readonly view: GroupDisk;
  process: SimProcess = newProcess(this.time);
  storage: Storage;

  private constructor(options: Partial<DiskOptions>, seed: number) {
    this.disk = newDisk(this.time, options, seed);
    this.view = show(this.disk, 1);
    this.storage = this.disk.open(this.process);
  }

  static async open(
    options: Partial<DiskOptions> = {},
    seed = 1,
  ): Promise<Setup> {
    const setup = new Setup(options, seed);
    const { storage } = setup;
    await setup.run(storage.open({ deployment: DEPLOYMENT }));
    await setup.run(storage.write([createGroup(1)]));
    return setup;
  }

  /** Lets time pass until `work` settles. */
  run<T>(work: Promise<T>): Promise<T> {
    return drive(this.time, work);
  }

  write(...entries: Entry[]): Promise<void> {
    return this.storage.write([append(1, entries)]);
  }

  /** Kills the process and starts another one. */
  crash(): boolean {
    this.process.kill();
    const hasLostEntries = this.disk.crash();
    this.process = newProcess(this.time);
    this.storage = this.disk.open(this.process);
    return hasLostEntries;
  }

  /** Terms of the durable entries, as the checkers see them. */
  get terms(): number[] {
    const { durable } = this.view;
    return Array.from(
      { length: durable.lastIndex },
      (_, at) => durable.termAt(at + 1),
    );
  }
}

describe("SimDisk", () => {
  it("loses unflushed entries in a crash (H45)", async () => {
    const setup = await Setup.open();
    await setup.run(setup.write(command(1, 1), command(1, 2)));
    assertEquals(setup.terms, [1, 1]);
    setup.write(command(2, 2));
    await setup.time.runUntil(setup.time.now + 9);
    assertEquals(setup.crash(), true);
    assertEquals(setup.terms, [1, 1]);
    const opened = await setup.run(
      setup.storage.open({ deployment: DEPLOYMENT }),
    );
    assertEquals(opened.groups[0]?.lastIndex, 2);
    assertEquals(setup.crash(), false);
  });

  it("may keep a prefix of the unflushed writes after a crash", async () => {
    const lengths = new Set<number>();
    for (let seed = 0; seed < 40; seed++) {
      const setup = await Setup.open({ keepPrefixRate: 1 }, seed);
      for (const index of [1, 2]) {
        const batch = [append(1, [command(index, index)])];
        await setup.run(setup.storage.write(batch, { sync: false }));
      }
      setup.write(command(3, 3));
      setup.crash();
      const { terms } = setup;
      lengths.add(terms.length);
      assertEquals(terms, [1, 2, 3].slice(0, terms.length));
      const { groups } = await setup.run(
        setup.storage.open({ deployment: DEPLOYMENT }),
      );
      assertEquals(groups[0]?.lastIndex, terms.length);
    }
    assertEquals([...lengths].sort(), [0, 1, 2, 3]);
  });

  it("rejects concurrent writes", async () => {
    const setup = await Setup.open();
    const first = setup.write(command(1, 1));
    await assertRejects(() => setup.run(setup.write(command(1, 2))));
    await setup.run(first);
    assertEquals(setup.terms, [1]);
  });

  it("completes no operation while it hangs (H20)", async () => {
    const setup = await Setup.open();
    let isWritten = false;
    setup.disk.hang();
    const writing = setup.write(command(1, 1)).then(() => {
      isWritten = true;
    });
    await setup.time.runUntil(100_000);
    assertEquals([isWritten, setup.terms], [false, []]);
    setup.disk.heal();
    await setup.run(writing);
    assertEquals(setup.terms, [1]);
  });

  it("rejects all writes after a failed write (H44)", async () => {
    const setup = await Setup.open();
    setup.disk.willFail = true;
    for (const index of [1, 2]) {
      await assertRejects(
        () => setup.run(setup.write(command(1, index))),
        RaftError,
        "The disk fails",
      );
    }
    setup.crash();
    assertEquals(setup.terms, []);
  });

  it("does not settle the calls of a killed process", async () => {
    const setup = await Setup.open();
    const told: string[] = [];
    const tell = () => void told.push("something");
    setup.write(command(1, 1)).then(tell, tell);
    const { storage } = setup;
    setup.crash();
    storage.readGroup(1).then(tell, tell);
    await setup.time.runUntil(1_000);
    assertEquals(told, []);
  });

  it("returns an error instead of a damaged entry until the disk is repaired (H62)", async () => {
    const setup = await Setup.open();
    const entries = [1, 2, 3].map((index) => command(1, index));
    await setup.run(setup.write(...entries));
    const read = (from: number) =>
      setup.run(
        setup.storage.read({ group: 1, from, through: 3, maxBytes: 1_000 }),
      );
    assertEquals(setup.disk.rot(1, 2), true);
    assertEquals(setup.disk.rot(1, 4), false, "the entry does not exist");
    assertEquals(setup.disk.isDamaged, true);
    assertEquals(await read(1), entries.slice(0, 1));
    await assertRejects(() => read(2), RaftError, "a checksum is wrong");
    setup.crash();
    await assertRejects(
      async () =>
        await setup.run(setup.storage.open({ deployment: DEPLOYMENT })),
      RaftError,
      "a checksum is wrong",
    );
    setup.disk.mend();
    await setup.run(setup.storage.open({ deployment: DEPLOYMENT }));
    assertEquals(await read(1), entries);
    setup.disk.rot(1, 3);
    await setup.run(setup.write(command(2, 3)));
    assertEquals(
      setup.disk.isDamaged,
      false,
      "a new entry replaced the damaged one",
    );
  });

  it("fails to read a damaged snapshot until a new snapshot replaces it (H62)", async () => {
    const setup = await Setup.open();
    await setup.run(setup.write(command(1, 1), command(1, 2)));
    assertEquals(setup.disk.rotSnapshot(1), false);
    const store = ({ index, term }: EntryId) =>
      setup.run((async () => {
        const meta = { index, term, conf: EMPTY_CONF };
        const writer = await setup.storage.snapshotWriter(1, meta);
        await writer.write(Uint8Array.of(index));
        await writer.commit();
      })());
    const read = () =>
      setup.run((async () => {
        const reader = await setup.storage.snapshotReader(1);
        const bytes: number[] = [];
        for await (const chunk of reader?.chunks() ?? []) bytes.push(...chunk);
        return bytes;
      })());
    await store({ index: 1, term: 1 });
    assertEquals(setup.disk.rotSnapshot(1), true);
    await assertRejects(read, RaftError, "a checksum is wrong");
    await store({ index: 2, term: 1 });
    assertEquals(await read(), [2]);
    assertEquals(setup.disk.isDamaged, false);
  });

  it("can be replaced by an older copy or by an empty disk (H80)", async () => {
    const setup = await Setup.open();
    await setup.run(setup.write(command(1, 1)));
    const copy = setup.disk.copy();
    await setup.run(setup.write(command(2, 2)));
    const open = async (): Promise<readonly number[]> => {
      const opening = setup.storage.open({ deployment: DEPLOYMENT });
      return (await setup.run(opening)).groups.map((one) => one.lastIndex);
    };
    for (const older of [copy, undefined]) {
      setup.process.kill();
      setup.disk.crash();
      setup.disk.replace(older);
      setup.crash();
      const held = older === undefined ? [] : [1];
      assertEquals(await open(), held);
      assertEquals(setup.terms, held);
    }
  });
});

describe("GroupDisk", () => {
  it("has different digests for logs that only differ in the middle", () => {
    const disk = newDisk(newTime());
    const [one, two] = [show(disk, 1), show(disk, 2)];
    one.recordWrite({ entries: [command(1, 1), command(3, 2)] });
    two.recordWrite({ entries: [command(2, 1), command(3, 2)] });
    assert(one.written.digestAt(2) !== two.written.digestAt(2));
  });

  it("only keeps durable entries after a crash", () => {
    const view = show(newDisk(newTime()), 1);
    const entries = [command(1, 1), command(1, 2)];
    view.recordWrite({ entries });
    view.persist({ group: 1, entries: entries.slice(0, 1) });
    assertEquals([view.written.lastIndex, view.durable.lastIndex], [2, 1]);
    view.revert();
    assertEquals(view.written.lastIndex, 1);
  });
});
