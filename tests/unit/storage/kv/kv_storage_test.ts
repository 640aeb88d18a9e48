/** Tests guarantees of the key-value storage beyond the storage contract. */
import { describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { SnapshotWriter } from "../../../../src/contracts/storage.ts";
import { isSameBytes, joinBytes } from "../../../../src/util/bytes.ts";
import {
  append,
  command,
  commands,
  createGroup,
  DEPLOYMENT,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  KvStorage,
  type OrderedKv,
  type RowOperation,
} from "../../../../storage/kv/mod.ts";
import { numberedKey, PART } from "../../../../storage/kv/keys.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";
import { SystemError } from "../../../support/storage/wal/fake_file_system.ts";
import {
  inspect,
  SMALL_LIMITS,
  storageOn,
} from "../../../support/storage/kv/kv_fixtures.ts";
import { Random } from "../../../support/random.ts";
import { sleep } from "../../../support/waiting.ts";

async function opened(data: MemoryKv): Promise<KvStorage> {
  const storage = storageOn(data);
  await storage.open({ deployment: DEPLOYMENT });
  return storage;
}

/** Waits for one turn of the event loop. */
function turn(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

/** Waits until the storage has finished its background work. */
async function rest(data: MemoryKv): Promise<void> {
  let quiet = 0;
  for (let last = -1; quiet < 20; last = data.commits) {
    // Timers fire in order, so this one follows the storage's own.
    await sleep(0);
    quiet = data.commits === last ? quiet + 1 : 0;
  }
}

/** Data without a lock, which can be opened several times. */
class SharedKv {
  readonly #kv: Promise<OrderedKv> = new MemoryKv().open();

  async open(): Promise<OrderedKv> {
    const kv = await this.#kv;
    return { ...bound(kv), close: () => Promise.resolve() };
  }
}

function bound(kv: OrderedKv): OrderedKv {
  return {
    name: kv.name,
    limits: kv.limits,
    get: (key) => kv.get(key),
    list: (range) => kv.list(range),
    commit: (operations, guard) => kv.commit(operations, guard),
    close: () => kv.close(),
  };
}

describe("KvStorage on an engine without a lock, opened twice (H80)", () => {
  it("fences off reads and writes of the first storage", async () => {
    const data = new SharedKv();
    const make = () => new KvStorage({ open: () => data.open() });
    const [first, second, third] = [make(), make(), make()];
    await first.open({ deployment: DEPLOYMENT });
    await first.write([createGroup(1), append(1, commands(1, 1, 3))]);
    await second.open({ deployment: DEPLOYMENT });
    for (const attempt of [4, 5]) {
      const error = await assertRejects(
        () => first.write([append(1, [command(1, attempt)])]),
        RaftError,
        "another process has opened it in the meantime",
      );
      assertEquals(error.code, "locked");
    }
    await assertRejects(() =>
      first.read({
        ...{ group: 1, from: 1, through: 3, maxBytes: 1 },
      })
    );
    await second.write([append(1, [command(2, 4)])]);
    await first.close();
    await second.close();
    const { groups } = await third.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.tail, [...commands(1, 1, 3), command(2, 4)]);
    await third.close();
  });

  it("lets exactly one of several concurrent open() calls succeed", async () => {
    const data = new SharedKv();
    const storages = Array.from(
      { length: 5 },
      () => new KvStorage({ open: () => data.open() }),
    );
    const results = await Promise.allSettled(
      storages.map((storage) => storage.open({ deployment: DEPLOYMENT })),
    );
    const winners = results.filter(({ status }) => status === "fulfilled");
    assertEquals(winners.length, 1);
    for (const storage of storages) await storage.close();
  });
});

describe("KvStorage on an engine without space for a snapshot", () => {
  it("rejects only the snapshot and stores the next one that fits (H56)", async () => {
    const prefix = numberedKey(1, PART.snapshots, 0, 0).subarray(0, 10);
    const isChunk = ({ key }: RowOperation) =>
      prefix.every((byte, at) => key[at] === byte);
    let isFull = true;
    const data = new MemoryKv({
      onCommit: (_, operations) => {
        if (isFull && operations.some(isChunk)) {
          throw new SystemError("ENOSPC", "commit");
        }
      },
    });
    const storage = await opened(data);
    await storage.write([createGroup(1), append(1, commands(1, 1, 5))]);
    for (const token of [undefined, "token"]) {
      const writer = await storage.snapshotWriter(1, metaAt(5, 1), { token });
      const written = storage.write([append(1, [command(1, 6)])]);
      const error = await assertRejects(
        () => writer.write(new Uint8Array(600_000)),
        RaftError,
      );
      assertEquals(error.code, "snapshotFailed");
      await written;
    }
    isFull = false;
    const writer = await storage.snapshotWriter(1, metaAt(5, 1));
    await writer.write(new Uint8Array(100_000));
    await writer.commit();
    await storage.close();
    const { opened: found } = await inspect(data);
    assertEquals(found.groups[0]?.snapshot, metaAt(5, 1));
  });

  it("keeps accepting writes if every snapshot commit fails (H56)", async () => {
    let isFull = false;
    const data = new MemoryKv({
      onCommit: () => {
        if (isFull) throw new SystemError("ENOSPC", "commit");
      },
    });
    const storage = await opened(data);
    await storage.write([createGroup(1), append(1, commands(1, 1, 5))]);
    const begin = (token?: string) =>
      storage.snapshotWriter(1, metaAt(5, 1), { token });
    const suspended = await begin("before");
    await suspended.write(new Uint8Array(300_000));
    await suspended.suspend();
    isFull = true;
    for (const token of [undefined, "token", "token", undefined]) {
      const writer = await begin(token);
      const error = await assertRejects(
        () => writer.write(new Uint8Array(600_000)),
        RaftError,
      );
      assertEquals(error.code, "snapshotFailed");
    }
    isFull = false;
    await storage.write([append(1, [command(1, 6)])]);
    await storage.close();
    const { opened: found } = await inspect(data);
    assertEquals(found.groups[0]?.lastIndex, 6);
  });
});

describe("KvStorage with concurrent calls", () => {
  it("batches a write and other queued calls into one commit", async () => {
    const commits: (readonly RowOperation[])[] = [];
    const data = new MemoryKv({
      onCommit: (_, rows) => void commits.push(rows),
    });
    const storage = await opened(data);
    const groups = Array.from({ length: 20 }, (_, i) => i + 2);
    await storage.write([1, ...groups].map((group) => createGroup(group)));
    commits.length = 0;
    const destroyed = groups.map((group) => storage.destroyGroup(group));
    await storage.write([append(1, [command(1, 1)])]);
    const changes = commits.filter((rows) =>
      rows.some(({ type }) => type === "set")
    );
    assert(changes.length <= 2, `there were ${changes.length} commits`);
    await Promise.all(destroyed);
    await storage.close();
  });
});

describe("KvStorage on a synchronous engine", () => {
  it("yields to the event loop (H74)", async () => {
    const data = new MemoryKv();
    const storage = await opened(data);
    await storage.write([createGroup(1)]);
    let isTurned = false;
    setImmediate(() => (isTurned = true));
    let index = 0;
    while (!isTurned) {
      assert(index < 100_000, "the event loop had no turn");
      await storage.write([append(1, [command(1, ++index)])]);
    }
    await storage.close();
  });

  it("leaves no timer behind", async () => {
    const timers = new Set<unknown>();
    const { setTimeout, clearTimeout } = globalThis;
    Object.assign(globalThis, {
      setTimeout(callback: () => void, ms: number) {
        const timer = setTimeout(() => {
          timers.delete(timer);
          callback();
        }, ms);
        timers.add(timer);
        return timer;
      },
      clearTimeout(timer: ReturnType<typeof setTimeout>) {
        timers.delete(timer);
        clearTimeout(timer);
      },
    });
    try {
      const data = new MemoryKv();
      const storage = await opened(data);
      await storage.write([createGroup(1), append(1, [command(1, 1)])]);
      const writer = await storage.snapshotWriter(1, metaAt(1, 1));
      await writer.write(new Uint8Array(10));
      await writer.commit();
      await storage.close();
      await inspect(data);
      assertEquals(timers.size, 0);
    } finally {
      Object.assign(globalThis, { setTimeout, clearTimeout });
    }
  });

  it("waits for no timer if the event loop turns by itself", async () => {
    const storage = await opened(new MemoryKv());
    await storage.write([createGroup(1)]);
    for (let index = 1; index <= 5; index++) {
      await sleep(20);
      let hasFired = false;
      const timer = setTimeout(() => hasFired = true, 0);
      await storage.write([append(1, [command(1, index)])]);
      clearTimeout(timer);
      assert(!hasFired, "the write waited for a timer");
    }
    await storage.close();
  });
});

describe("KvStorage with concurrent writes that replace each other", () => {
  it("stores the result of the last one", async () => {
    const data = new MemoryKv({ limits: SMALL_LIMITS });
    const storage = await opened(data);
    await storage.write([createGroup(1), append(1, commands(1, 1, 3))]);
    const meta = metaAt(20, 2);
    const writer = await storage.snapshotWriter(1, meta);
    await writer.commit();
    await Promise.all([
      storage.write([append(1, commands(1, 4, 9, 600))]),
      storage.write([append(1, commands(2, 2, 7, 600))]),
      storage.write([append(1, commands(2, 6, 6))]),
      storage.write([{ group: 1, snapshot: meta, entries: [] }]),
      storage.write([append(1, commands(3, 21, 24))]),
      storage.write([append(1, commands(4, 23, 25))]),
      storage.compact(1, 20),
      storage.destroyGroup(7),
      storage.write([createGroup(7), append(7, commands(1, 1, 4))]),
      storage.destroyGroup(7),
      storage.write([createGroup(7), append(7, commands(2, 1, 2))]),
    ]);
    await storage.close();
    const again = storageOn(data);
    const { groups } = await again.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.snapshot, meta);
    assertEquals(
      groups[0]?.tail,
      [...commands(3, 21, 22), ...commands(4, 23, 25)],
    );
    assertEquals(groups[1]?.tail, commands(2, 1, 2));
    await again.close();
  });
});

describe("KvStorage.read during a write", () => {
  it("returns the log before or after the write, never a mix", async () => {
    const data = new MemoryKv();
    let isSlow = false;
    let release = () => {};
    const storage = new KvStorage({
      open: async () => {
        const kv = await data.open();
        return {
          ...bound(kv),
          async *list(range) {
            for await (const row of kv.list(range)) {
              if (isSlow) {
                isSlow = false;
                await new Promise<void>((resolve) => (release = resolve));
              }
              yield row;
            }
          },
        };
      },
    });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1), append(1, commands(1, 1, 9))]);
    const range = { group: 1, from: 1, through: 9, maxBytes: 1 << 20 };
    isSlow = true;
    const reading = storage.read(range);
    while (isSlow) await turn();
    await storage.write([append(1, commands(2, 3, 9))]);
    release();
    assertEquals(
      await reading,
      [...commands(1, 1, 2), ...commands(2, 3, 9)],
    );
    await storage.close();
  });
});

describe("KvStorage with obsolete rows", () => {
  /** Counts the rows by part. */
  function count(data: MemoryKv): Map<number, number> {
    const counts = new Map<number, number>();
    for (const [key] of data.rows()) {
      const part = key[0] === 2 ? key[9] ?? 0 : -1;
      counts.set(part, (counts.get(part) ?? 0) + 1);
    }
    return counts;
  }

  async function store(storage: KvStorage, index: number): Promise<void> {
    const writer = await storage.snapshotWriter(1, metaAt(index, 1));
    await writer.write(new Uint8Array(1000).fill(index));
    await writer.commit();
  }

  it("removes them between writes", async () => {
    const data = new MemoryKv({ limits: SMALL_LIMITS });
    const storage = await opened(data);
    await storage.write([createGroup(1), append(1, commands(1, 1, 50))]);
    for (const index of [10, 20, 30]) await store(storage, index);
    await storage.compact(1, 25);
    await rest(data);
    assertEquals(count(data).get(PART.entries), 50 - 25);
    await storage.write([append(1, commands(2, 41, 42))]);
    await rest(data);
    assertEquals(count(data).get(PART.entries), 42 - 25);
    const thrown = await storage.snapshotWriter(1, metaAt(41, 2));
    await thrown.write(new Uint8Array(1000));
    await thrown.abort();
    await rest(data);
    const counts = count(data);
    assertEquals(counts.get(PART.entries), 42 - 25);
    assertEquals(counts.get(PART.snapshots), 4);
    await storage.destroyGroup(1);
    await rest(data);
    assertEquals([...count(data)], [[-1, 2]]);
    await storage.close();
  });

  it("removes them as fast as a steady load creates them", async () => {
    const data = new MemoryKv();
    const storage = await opened(data);
    const size = 2000;
    await storage.write([createGroup(1)]);
    for (let last = size; last <= 10 * size; last += size) {
      await storage.write([append(1, commands(1, last - size + 1, last))]);
      await store(storage, last);
      await storage.compact(1, last);
    }
    const left = count(data).get(PART.entries) ?? 0;
    assert(left <= 2 * size, `${left} obsolete entries are left`);
    await storage.close();
  });

  it("lists one range per step while it removes compacted entries", async () => {
    const data = new MemoryKv({ limits: SMALL_LIMITS });
    let lists = 0;
    const storage = storageOn(data, {
      async open() {
        const kv = await data.open();
        const list: OrderedKv["list"] = (range) => {
          lists++;
          return kv.list(range);
        };
        return { ...bound(kv), list };
      },
    });
    await storage.open({ deployment: DEPLOYMENT });
    const steps = 50;
    const last = steps * SMALL_LIMITS.batchOps;
    await storage.write([createGroup(1), append(1, commands(1, 1, last))]);
    await store(storage, last);
    await rest(data);
    lists = 0;
    await storage.compact(1, last);
    await rest(data);
    assertEquals(count(data).get(PART.entries), undefined);
    assert(lists < steps + 10, `${steps} steps listed ${lists} ranges`);
    await storage.close();
  });

  it("has the engine shrink once they are gone, even if the disk was full", async () => {
    const data = new MemoryKv({ limits: SMALL_LIMITS });
    /** The number of entries at each call. */
    const calls: (number | undefined)[] = [];
    const outcomes: (boolean | "full")[] = [];
    const shrink = () => {
      calls.push(count(data).get(PART.entries));
      const outcome = outcomes.shift() ?? false;
      return outcome === "full"
        ? Promise.reject(new SystemError("ENOSPC", "shrink"))
        : Promise.resolve(outcome);
    };
    const storage = storageOn(data, {
      open: async () => ({ ...bound(await data.open()), shrink }),
    });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1), append(1, commands(1, 1, 50))]);
    await store(storage, 40);
    await rest(data);
    outcomes.push(true, "full", true, false);
    await storage.compact(1, 40);
    await rest(data);
    for (const index of [51, 52]) {
      await storage.write([append(1, [command(1, index)])]);
      await rest(data);
    }
    assertEquals(calls, [50, 10, 10, 11, 11]);
    await storage.close();
  });

  it("removes them when reopened after a crash", async () => {
    const data = new MemoryKv({ limits: SMALL_LIMITS });
    const storage = await opened(data);
    await storage.write([createGroup(1), append(1, commands(1, 1, 50))]);
    await store(storage, 30);
    const before = count(data);
    const writer = await storage.snapshotWriter(1, metaAt(40, 1));
    await writer.write(new Uint8Array(1000));
    data.crash();
    data.put(numberedKey(1, PART.entries, 51, 0), new Uint8Array(9));
    await (await opened(data)).close();
    assertEquals([...count(data)], [...before]);
  });

  it("keeps the rows of a snapshot until its last reader has finished", async () => {
    const data = new MemoryKv({ limits: SMALL_LIMITS });
    const storage = await opened(data);
    await storage.write([createGroup(1), append(1, commands(1, 1, 50))]);
    await store(storage, 10);
    const reader = await storage.snapshotReader(1);
    (await storage.snapshotReader(1))?.release?.();
    await store(storage, 20);
    await rest(data);
    const read = async () => {
      const bytes: number[] = [];
      for await (const chunk of reader?.chunks() ?? []) bytes.push(...chunk);
      return bytes;
    };
    assertEquals(await read(), new Array(1000).fill(10));
    reader?.release?.();
    await storage.write([append(1, [command(1, 51)])]);
    await rest(data);
    const error = await assertRejects(read, RaftError);
    assertEquals(error.code, "compacted");
    await storage.close();
  });
});

describe("KvStorage with an unfinished snapshot (H65, H66)", () => {
  const data = Uint8Array.from({ length: 1000 }, (_, at) => at % 251);
  const meta = metaAt(9, 3);

  async function start(): Promise<MemoryKv> {
    const kv = new MemoryKv({ limits: SMALL_LIMITS });
    const storage = await opened(kv);
    await storage.write([createGroup(1)]);
    const writer = await storage.snapshotWriter(1, meta, { token: "a" });
    await writer.write(data.subarray(0, 700));
    await writer.suspend();
    await storage.close();
    return kv;
  }

  it("resumes the snapshot after a restart and accepts duplicated data", async () => {
    const storage = await opened(await start());
    const writer = await storage.snapshotWriter(1, meta, { token: "a" });
    assertEquals(writer.offset, 700);
    assertEquals(await writer.write(data.subarray(800), 800), false);
    assertEquals(await writer.write(data.subarray(500, 800), 500), true);
    assertEquals(await writer.write(data.subarray(0, 100), 0), true);
    assertEquals(writer.offset, 800);
    await writer.write(data.subarray(800));
    await writer.commit();
    const reader = await storage.snapshotReader(1);
    const bytes: number[] = [];
    for await (const chunk of reader?.chunks() ?? []) bytes.push(...chunk);
    assertEquals(bytes, [...data]);
    assert(reader?.token !== undefined, "the reader has no token");
    await storage.close();
  });

  it("starts from the beginning if the token or the metadata differ", async () => {
    for (
      const [token, other] of [
        ["b", meta],
        ["a", metaAt(9, 4)],
        [undefined, meta],
      ] as const
    ) {
      const kv = await start();
      const storage = await opened(kv);
      const options = token === undefined ? {} : { token };
      const writer = await storage.snapshotWriter(1, other, options);
      assertEquals(writer.offset, 0);
      await writer.abort();
      const again = await storage.snapshotWriter(1, meta, { token: "a" });
      assertEquals(again.offset, 0);
      await again.abort();
      await storage.close();
    }
  });

  it("resumes at the first chunk that is missing or damaged", async () => {
    const kv = await start();
    const storage = await opened(kv);
    const writer = await storage.snapshotWriter(1, meta, { token: "a" });
    await writer.write(data.subarray(700));
    kv.crash();
    const again = await opened(kv);
    const rest = await again.snapshotWriter(1, meta, { token: "a" });
    assert(rest.offset >= 700 && rest.offset <= 1000, `${rest.offset}`);
    await rest.suspend();
    await again.close();
    for (const [key, value] of kv.rows()) {
      const isSecond = key[9] === PART.snapshots && key[21] === 1;
      if (isSecond) kv.put(key, value.subarray(1));
    }
    const last = await opened(kv);
    const short = await last.snapshotWriter(1, meta, { token: "a" });
    assertEquals(short.offset, 252);
    await last.close();
  });
});

describe("KvStorage with many chunks of a snapshot per commit", () => {
  const limits = { valueBytes: 4096 };
  const CHUNK_BYTES = 4092;
  const BYTES = 375 * CHUNK_BYTES + 1500;
  const data = new Uint8Array(BYTES).map((_, at) => at % 251);
  const meta = metaAt(9, 3);
  const begin = (storage: KvStorage) =>
    storage.snapshotWriter(1, meta, { token: "a" });

  async function withGroup(kv: MemoryKv): Promise<KvStorage> {
    const storage = await opened(kv);
    await storage.write([createGroup(1)]);
    return storage;
  }

  /** Writes the data up to `end` in pieces that are smaller than a chunk. */
  async function feed(writer: SnapshotWriter, end: number): Promise<void> {
    for (let at = writer.offset; at < end; at += 1000) {
      await writer.write(data.subarray(at, Math.min(end, at + 1000)));
    }
  }

  async function read(storage: KvStorage, from = 0): Promise<Uint8Array[]> {
    const reader = await storage.snapshotReader(1);
    const pieces = [];
    for await (const piece of reader?.chunks(from) ?? []) pieces.push(piece);
    reader?.release?.();
    return pieces;
  }

  /** Completes and checks the snapshot. Returns the offset where it resumed. */
  async function resume(kv: MemoryKv): Promise<number> {
    const storage = await opened(kv);
    const writer = await begin(storage);
    const { offset } = writer;
    await feed(writer, data.length);
    await writer.commit();
    assert(isSameBytes(joinBytes(await read(storage)), data), "wrong data");
    await storage.close();
    return offset;
  }

  it("writes and reads them in batches", async () => {
    const counts: number[] = [];
    const kv = new MemoryKv({
      limits,
      onCommit: (_, rows) => {
        counts.push(rows.filter(({ key }) => key[9] === PART.snapshots).length);
      },
    });
    const storage = await withGroup(kv);
    const writer = await begin(storage);
    await feed(writer, data.length);
    await writer.commit();
    assertEquals(counts.filter((count) => count > 0), [125, 125, 125, 1]);
    assertEquals((await read(storage)).length, 12);
    for (const from of [1, CHUNK_BYTES, 125 * CHUNK_BYTES, BYTES - 1, BYTES]) {
      const found = joinBytes(await read(storage, from));
      assert(isSameBytes(found, data.subarray(from)), `wrong from ${from}`);
    }
    await storage.close();
  });

  it("resumes exactly where the writer was suspended", async () => {
    for (const chunks of [0, 1, 124, 125, 126, 250]) {
      for (const end of [0, 1].map((more) => chunks * CHUNK_BYTES + more)) {
        const kv = new MemoryKv({ limits });
        const storage = await withGroup(kv);
        const writer = await begin(storage);
        await feed(writer, end);
        await writer.suspend();
        kv.crash();
        assertEquals(await resume(kv), end);
      }
    }
  });

  it("resumes after the last batch if the process crashes", async () => {
    for (const [written, kept] of [[124, 0], [125, 125], [374, 250]] as const) {
      const kv = new MemoryKv({ limits });
      await feed(await begin(await withGroup(kv)), written * CHUNK_BYTES + 1);
      kv.crash();
      assertEquals(await resume(kv), kept * CHUNK_BYTES);
    }
  });

  it("resumes after a crash at any commit, whatever the engine's limits", async () => {
    const random = new Random(1);
    for (let round = 0; round < 3; round++) {
      const batchOps = 40 + random.below(100);
      const batchBytes = 200_000 + random.below(400_000);
      const options = { limits: { ...limits, batchOps, batchBytes } };
      const crashed: MemoryKv[] = [];
      const kv: MemoryKv = new MemoryKv({
        ...options,
        onCommit: () => void crashed.push(kv.copy(options)),
      });
      const storage = await withGroup(kv);
      crashed.length = 0;
      const writer = await begin(storage);
      await writer.write(data);
      await writer.commit();
      await storage.close();
      assert(crashed.length > 4, "there are too few commits");
      for (const copy of crashed) {
        const chunks = copy.rows().filter(([key]) => key[9] === PART.snapshots);
        const stored = Math.min(BYTES, chunks.length * CHUNK_BYTES);
        assertEquals(await resume(copy), stored);
      }
    }
  });

  it("fails only the snapshot, whichever batch finds the disk full (H56)", async () => {
    for (const ending of ["commit", "suspend"] as const) {
      for (let failing = 1; failing <= 4; failing++) {
        let batches = 0;
        const kv = new MemoryKv({
          limits,
          onCommit: (_, rows) => {
            const hasChunks = rows.some(({ key, type }) =>
              type === "set" && key[9] === PART.snapshots
            );
            if (hasChunks && ++batches === failing) {
              throw new SystemError("ENOSPC", "commit");
            }
          },
        });
        const storage = await withGroup(kv);
        const writer = await begin(storage);
        const error = await assertRejects(async () => {
          await feed(writer, data.length);
          await writer[ending]();
        }, RaftError);
        assertEquals(error.code, "snapshotFailed");
        assertEquals(await storage.snapshotReader(1), undefined);
        await storage.write([append(1, [command(1, 1)])]);
        await rest(kv);
        await storage.close();
        assertEquals(await resume(kv), 0);
      }
    }
  });
});
