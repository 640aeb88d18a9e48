/** Tests concurrent calls, and the reuse of group ids and snapshot indexes. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { Storage } from "../../../../src/contracts/storage.ts";
import {
  append,
  commands,
  createGroup,
  DEPLOYMENT,
  metaAt,
  RICH_CONF,
} from "../../../../src/testing/suites/storage_samples.ts";
import { PART } from "../../../../storage/kv/keys.ts";
import { storageOn } from "../../../support/storage/kv/kv_fixtures.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";

/** Blocks a commit until the test releases it. */
class Gate {
  #wait: Promise<void> | undefined;
  #open: (() => void) | undefined;
  #reached: (() => void) | undefined;

  /** Blocks the next commit. Resolves when that commit has started. */
  hold(): Promise<void> {
    this.#wait = new Promise((resolve) => this.#open = resolve);
    return new Promise((resolve) => this.#reached = resolve);
  }

  letGo(): void {
    this.#wait = undefined;
    this.#open?.();
  }

  async pass(): Promise<void> {
    this.#reached?.();
    await this.#wait;
  }
}

async function withTen(data: MemoryKv): Promise<Storage> {
  const storage = storageOn(data);
  await storage.open({ deployment: DEPLOYMENT });
  await storage.write([createGroup(1), append(1, commands(1, 1, 10))]);
  return storage;
}

async function store(storage: Storage, fill: number): Promise<void> {
  const writer = await storage.snapshotWriter(1, metaAt(8, 1));
  await writer.write(new Uint8Array(100).fill(fill));
  await writer.commit();
}

async function firstByte(storage: Storage): Promise<number | undefined> {
  const reader = await storage.snapshotReader(1);
  for await (const chunk of reader?.chunks() ?? []) return chunk[0];
  return undefined;
}

const ALL = { group: 1, from: 1, through: 1000, maxBytes: 1 << 20 };

describe("KvStorage.read", () => {
  it("returns a consistent log during a concurrent truncation (H53)", async () => {
    const storage = await withTen(new MemoryKv());
    const reading = storage.read(ALL);
    const writing = storage.write([append(1, commands(2, 5, 10))]);
    const terms = (await reading).map(({ term }) => term).join("");
    assert(["1111111111", "1111222222"].includes(terms), terms);
    await writing;
    await storage.close();
  });

  for (
    const [what, entries] of [
      ["truncated", commands(2, 5, 12)],
      ["appended to", commands(1, 13, 14)],
    ] as const
  ) {
    it(`reports no damage if the log is ${what} while the read waits for a commit`, async () => {
      const gate = new Gate();
      const data = new MemoryKv({ onCommit: () => gate.pass() });
      const storage = await withTen(data);
      const reached = gate.hold();
      const first = storage.write([append(1, commands(1, 11, 12))]);
      const reading = storage.read(ALL);
      await reached;
      const second = storage.write([append(1, entries)]);
      gate.letGo();
      const found = await reading;
      assert(found.length >= 12, `only ${found.length} entries were read`);
      await Promise.all([first, second]);
      await storage.close();
    });
  }
});

describe("KvStorage.destroyGroup", () => {
  it("leaves no old data in a new group that is created in the same commit", async () => {
    const data = new MemoryKv();
    const storage = await withTen(data);
    await storage.write([{
      group: 1,
      entries: [],
      conf: { index: 1, conf: RICH_CONF },
    }]);
    await Promise.all([
      storage.destroyGroup(1),
      storage.write([createGroup(1, 2)]),
    ]);
    await storage.close();
    const again = storageOn(data);
    const { groups } = await again.open({ deployment: DEPLOYMENT });
    assertEquals(groups.length, 1);
    assertEquals(groups[0]?.conf, undefined);
    assertEquals(groups[0]?.lastIndex, 0);
    await again.close();
  });

  it("leaves no snapshot rows if the group was not stored yet", async () => {
    const copies: MemoryKv[] = [];
    const data: MemoryKv = new MemoryKv({
      onCommit: () => void copies.push(data.copy({})),
    });
    const storage = storageOn(data);
    await storage.open({ deployment: DEPLOYMENT });
    await Promise.allSettled([
      storage.write([createGroup(1)], { sync: false }),
      storage.snapshotWriter(1, metaAt(5, 1), { token: "any" }),
      storage.destroyGroup(1),
    ]);
    await storage.close();
    assert(copies.length > 1, "there was no commit");
    for (const copy of [...copies, data.copy({})]) {
      const left = storageOn(copy);
      const { groups } = await left.open({ deployment: DEPLOYMENT });
      assertEquals(groups, []);
      await left.close();
    }
  });

  it("fails a snapshot reader with compacted rather than corrupt", async () => {
    const data = new MemoryKv();
    const storage = await withTen(data);
    await store(storage, 1);
    const reader = await storage.snapshotReader(1);
    await storage.destroyGroup(1);
    const isThere = () => data.rows().some(([key]) => key[0] === 2);
    // Each write sweeps some obsolete rows, so write until none are left.
    for (let group = 2; isThere() && group < 9; group++) {
      await storage.write([createGroup(group)]);
      await storage.destroyGroup(group);
    }
    await assertRejects(
      async () => {
        for await (const _ of reader?.chunks() ?? []);
      },
      RaftError,
      "replaced",
    );
    await storage.close();
  });
});

describe("KvStorage with two snapshots of the same index", () => {
  it("replaces a damaged snapshot durably", async () => {
    const data = new MemoryKv();
    const storage = await withTen(data);
    await store(storage, 1);
    const chunk = data.rows().find(([key]) =>
      key[0] === 2 && key[9] === PART.snapshots
    );
    assert(chunk !== undefined, "there is no chunk");
    const [key, value] = chunk;
    value[10] = (value[10] ?? 0) ^ 1;
    data.put(key, value);
    await assertRejects(() => firstByte(storage), RaftError, "checksum");
    await store(storage, 2);
    assertEquals(await firstByte(storage), 2);
    await storage.close();
    const again = storageOn(data);
    await again.open({ deployment: DEPLOYMENT });
    assertEquals(await firstByte(again), 2);
    await again.close();
  });
});

describe("KvStorage with a large obsolete snapshot", () => {
  it("removes a few mebibytes at a time (H74)", async () => {
    let removed = 0;
    let most = 0;
    const data: MemoryKv = new MemoryKv({
      onCommit: (_, operations) => {
        const chunks = operations.filter(({ type, key }) =>
          type === "delete" && key[0] === 2 && key[9] === PART.snapshots
        );
        removed += chunks.length;
        most = Math.max(most, chunks.length);
      },
    });
    const storage = await withTen(data);
    const writer = await storage.snapshotWriter(1, metaAt(7, 1));
    await writer.write(new Uint8Array(9 << 20));
    await writer.commit();
    await store(storage, 1);
    for (let group = 2; removed < 144 && group < 20; group++) {
      await storage.write([createGroup(group)]);
    }
    assert(removed >= 144, `only ${removed} chunks were removed`);
    // A chunk has 64 KiB here.
    assert(most <= 66, `${most} chunks were removed at once`);
    await storage.close();
  });
});
