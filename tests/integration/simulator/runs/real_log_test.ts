/** Tests of the production write-ahead log on simulated disks. */
import { setImmediate } from "node:timers";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { EMPTY_CONF, type Entry } from "../../../../src/core/mod.ts";
import type { PendingOperation } from "../../../../src/simulator/platform/disk_content.ts";
import { SimRandom } from "../../../../src/simulator/mod.ts";
import {
  storageCases,
  type StorageUnderTest,
} from "../../../../src/testing/mod.ts";
import type {
  GroupWrite,
  OpenedStorage,
  Storage,
} from "../../../../src/contracts/storage.ts";
import {
  LogContent,
  newLogContent,
} from "../../../support/simulator/real_log.ts";
import { runBuiltin } from "../../../support/simulator/run_builtin.ts";

const IDENTITY = { deployment: "simulation" };
const CONF = { ...EMPTY_CONF, voters: [1] };

function entry(index: number): Entry {
  const data = new Uint8Array(300).fill(index);
  return { type: "command", index, term: 1, data };
}

/** A disk whose flushes the test controls. */
class Setup {
  readonly content: LogContent;
  readonly pending: PendingOperation[] = [];
  /** Number of durable operations. */
  durable = 0;
  /** Whether the next flush fails. */
  willFail = false;
  flushCount = 0;
  /** Number of further flushes that will complete. Later ones never settle. */
  flushes = Infinity;

  constructor(seed: number) {
    this.content = new LogContent({
      options: {
        minFlushMs: 0,
        spreadMs: 0,
        loadMs: 0,
        loadFailRate: 0,
        loadShortRate: 0,
        keepPrefixRate: 0,
      },
      random: new SimRandom(seed),
      tailBytes: 1 << 20,
      pending: () => this.pending,
      flush: () => {
        this.flushCount++;
        const { willFail } = this;
        this.willFail = false;
        if (willFail) return Promise.reject(new Error("The flush fails"));
        return this.flushes-- > 0 ? Promise.resolve() : new Promise(() => {});
      },
      persisted: (count) => {
        this.durable += count;
        this.pending.splice(0, count);
      },
    });
  }

  /**
   * Writes the entry with this index. The first write also creates the group.
   */
  write(storage: Storage, index: number): Promise<void> {
    const create = index > 1
      ? undefined
      : { id: 1, snapshot: { index: 0, term: 0, conf: CONF } };
    const batch: GroupWrite[] = [{ group: 1, create, entries: [entry(index)] }];
    this.pending.push({ type: "write", batch });
    return storage.write(batch);
  }

  /** Simulates a power failure. Returns the remaining data. */
  async crash(): Promise<{ kept: number; opened: OpenedStorage }> {
    const kept = this.content.crash();
    this.pending.length = 0;
    this.flushes = Infinity;
    const opened = await this.content.open().open(IDENTITY);
    return { kept, opened };
  }
}

/** Creates data for the contract suite. */
function create(): StorageUnderTest {
  const setup = new Setup(7);
  let crashCount = 0;
  return {
    attach: () => {
      const storage = setup.content.open();
      const close = storage.close.bind(storage);
      const generation = crashCount;
      // Do not close a storage that was opened before a crash: its `close`
      // would never settle.
      storage.close = () =>
        generation < crashCount ? Promise.resolve() : close();
      return storage;
    },
    crash: () => {
      crashCount++;
      setup.content.crash();
      return Promise.resolve();
    },
    failNextFlush: () => {
      setup.willFail = true;
    },
    damage: () => Promise.reject(new Error("Other tests cover damaged data")),
    fingerprint: () => Promise.resolve(`${setup.flushCount}`),
    dispose: () => Promise.resolve(),
  };
}

describe("LogContent as a storage", () => {
  const cases = storageCases({ create, snapshots: true })
    .filter(({ name }) => !name.startsWith("damaged data causes"));
  for (const { name, run } of cases) it(name, run);
});

describe("LogContent", () => {
  it("reports how many writes survive a crash, and loses no acknowledged write", async () => {
    const found = new Set<string>();
    for (let seed = 0; seed < 80; seed++) {
      const setup = new Setup(seed);
      const storage = setup.content.open();
      await storage.open(IDENTITY);
      let acknowledged = 0;
      for (; acknowledged < 5; acknowledged++) {
        await setup.write(storage, acknowledged + 1);
      }
      setup.flushes = seed % 6;
      for (let index = 6; index <= 8; index++) {
        setup.write(storage, index).then(() => acknowledged++, () => {});
      }
      await new Promise((resolve) => setImmediate(resolve));
      const { durable } = setup;
      assert(durable >= acknowledged, `${durable} of ${acknowledged}`);
      const { kept, opened } = await setup.crash();
      assertEquals(opened.groups[0]?.lastIndex, durable + kept);
      assertEquals(
        opened.groups[0]?.tail,
        Array.from({ length: durable + kept }, (_, i) => entry(i + 1)),
      );
      const isTorn = opened.repairs.some(({ type }) => type === "tornTail");
      found.add(isTorn ? "torn" : kept > 0 ? "kept" : "lost");
    }
    assertEquals([...found].sort(), ["kept", "lost", "torn"]);
  });

  it("makes copies that do not contain later writes", async () => {
    const setup = new Setup(1);
    const storage = setup.content.open();
    await storage.open(IDENTITY);
    await setup.write(storage, 1);
    const copy = setup.content.copy();
    await setup.write(storage, 2);
    const { groups } = await copy.open().open(IDENTITY);
    assertEquals(groups[0]?.lastIndex, 1);
  });

  it("rejects all writes after a failed flush, and keeps the data that was already durable (H44)", async () => {
    const setup = new Setup(2);
    const storage = setup.content.open();
    await storage.open(IDENTITY);
    await setup.write(storage, 1);
    setup.willFail = true;
    await assertRejects(
      () => setup.write(storage, 2),
      RaftError,
      "The flush fails",
    );
    await assertRejects(
      () => setup.write(storage, 3),
      RaftError,
      "The flush fails",
    );
    const { kept, opened } = await setup.crash();
    assertEquals(opened.groups[0]?.lastIndex, 1 + kept);
  });
});

describe("Simulated hosts with the production log", () => {
  it("pass all checks and give the same run for the same seed (H137)", async () => {
    const hashes: string[] = [];
    for (const seed of [3, 3, 7]) {
      const { failure, hash } = await runBuiltin({
        seed,
        overrides: { ticks: 200, host: { realParts: true } },
        parts: { newDiskContent: newLogContent },
      });
      assertEquals(failure, undefined);
      hashes.push(hash);
    }
    assertEquals(hashes[1], hashes[0]);
    assertEquals(new Set(hashes).size, 2);
  });
});
