/** Tests Deno KV as a storage engine. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { storageCases } from "../../../../src/testing/mod.ts";
import {
  append,
  command,
  commands,
  createGroup,
  DEPLOYMENT,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import { KvStorage } from "../../../../storage/kv/mod.ts";
import {
  type DenoKvInstance,
  openDenoKv,
  useDenoKv,
} from "../../../../storage/kv/deno.ts";
import {
  checkUnflushedCommit,
  FilesUnderTest,
} from "../../../storage/kv/engines.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

/** Returns an instance that calls `onCommit` before every commit. */
function failing(kv: Deno.Kv, onCommit: () => void): DenoKvInstance {
  return {
    get: (key) => kv.get(key),
    list: (selector, options) => kv.list(selector, options),
    close: () => kv.close(),
    atomic() {
      const atomic = kv.atomic();
      return {
        check: (check) => atomic.check(check),
        set: (key, value) => atomic.set(key, value),
        delete: (key) => atomic.delete(key),
        // deno-lint-ignore require-await -- a rejection, never a throw
        async commit() {
          onCommit();
          return atomic.commit();
        },
      };
    },
  };
}

describe("KvStorage in Deno KV after a crash", () => {
  const create = () =>
    new FilesUnderTest((directory) => openDenoKv(`${directory}/raft.kv`));
  for (const { name, run } of storageCases({ create, snapshots: true })) {
    it(name, run);
  }
});

describe("openDenoKv", () => {
  it("creates the folder of the database", async () => {
    const folder = temporaryDirectory();
    await (await openDenoKv(`${folder}/data/member-1/raft.kv`)).close();
  });

  it("keeps all later commits if a killed process left a commit that is not on the disk (H44)", async () => {
    await checkUnflushedCommit(openDenoKv);
  });

  it("rejects a database that cannot move its log to the main file", async () => {
    const folder = temporaryDirectory();
    const path = `${folder}/raft.kv`;
    // SQLite moves the log when the last connection closes.
    const other = await Deno.openKv(path);
    const error = await assertRejects(
      () => openDenoKv(path),
      RaftError,
      "move its log",
    );
    assertEquals(error.code, "storageFailed");
    other.close();
    await (await openDenoKv(path)).close();
  });
});

describe("KvStorage in an existing instance of Deno KV", () => {
  it("finds the rows where 0.1.0 stored them", async () => {
    using kv = await Deno.openKv(":memory:");
    await kv.set(["balsa", Uint8Array.of(1)], Uint8Array.of(2));
    const engine = await useDenoKv(kv);
    assertEquals(await engine.get(Uint8Array.of(1)), Uint8Array.of(2));
    await engine.close();
  });

  it("changes no rows of other users and leaves the instance open", async () => {
    const kv = await Deno.openKv(":memory:");
    await kv.set(["mine"], 1);
    const storage = new KvStorage({ open: () => useDenoKv(kv) });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1), append(1, commands(1, 1, 9))]);
    await storage.destroyGroup(1);
    await storage.close();
    assertEquals((await kv.get(["mine"])).value, 1);
    kv.close();
  });

  it("allows only one open storage for each prefix", async () => {
    const kv = await Deno.openKv(":memory:");
    const open = () => useDenoKv(kv, { prefix: ["a", 1] });
    const first = new KvStorage({ open });
    const other = new KvStorage({ open: () => useDenoKv(kv) });
    await first.open({ deployment: "one" });
    await other.open({ deployment: "two" });
    const second = new KvStorage({ open });
    const error = await assertRejects(
      () => second.open({ deployment: "one" }),
      RaftError,
    );
    assertEquals(error.code, "locked");
    await first.close();
    await second.open({ deployment: "one" });
    await second.close();
    await other.close();
    kv.close();
  });

  it("retries a commit while another connection locks the database", async () => {
    const kv = await Deno.openKv(":memory:");
    let refusalCount = 2;
    const busy = failing(kv, () => {
      if (refusalCount === 0) return;
      refusalCount--;
      throw new TypeError("database is locked");
    });
    const storage = new KvStorage({ open: () => useDenoKv(busy) });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1)]);
    assertEquals(refusalCount, 0);
    await storage.close();
    kv.close();
  });

  it("continues to store entries after a snapshot has failed on a full disk (H56)", async () => {
    const kv = await Deno.openKv(":memory:");
    let isFull = false;
    const full = failing(kv, () => {
      if (isFull) throw new TypeError("database or disk is full");
    });
    const storage = new KvStorage({ open: () => useDenoKv(full) });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1), append(1, [command(1, 1)])]);
    const writer = await storage.snapshotWriter(1, metaAt(1, 1));
    isFull = true;
    const error = await assertRejects(
      () => writer.write(new Uint8Array(100_000)),
      RaftError,
    );
    assertEquals(error.code, "snapshotFailed");
    isFull = false;
    await storage.write([append(1, [command(1, 2)])]);
    await storage.close();
    kv.close();
  });

  it("refuses writes after another storage has opened the same data (H80)", async () => {
    const path = await Deno.makeTempFile();
    const [here, there] = [await Deno.openKv(path), await Deno.openKv(path)];
    const first = new KvStorage({ open: () => useDenoKv(here) });
    await first.open({ deployment: DEPLOYMENT });
    await first.write([createGroup(1), append(1, commands(1, 1, 3))]);
    const second = new KvStorage({ open: () => useDenoKv(there) });
    await second.open({ deployment: DEPLOYMENT });
    for (let attempt = 0; attempt < 2; attempt++) {
      const error = await assertRejects(
        () => first.write([append(1, [command(1, 4 + attempt)])]),
        RaftError,
      );
      assertEquals(error.code, "locked");
    }
    await second.write([append(1, [command(2, 4)])]);
    await first.close();
    await second.close();
    const third = new KvStorage({ open: () => useDenoKv(there) });
    const { groups } = await third.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.tail.at(-1), command(2, 4));
    await third.close();
    here.close();
    there.close();
    await Deno.remove(path);
  });

  it("accepts batches up to the limits of Deno KV, with prefixes of any length", async () => {
    const kv = await Deno.openKv(":memory:");
    for (const length of [5, 60, 120]) {
      const engine = await useDenoKv(kv, { prefix: ["p".repeat(length)] });
      const { batchBytes, batchOps, valueBytes } = engine.limits;
      for (const count of [batchOps, Math.floor(batchBytes / valueBytes)]) {
        const bytes = Math.floor(batchBytes / count) - 22;
        // Values that consist of zeros need the most space in Deno KV.
        const rows = Array.from({ length: count }, (_, at) => {
          const key = new Uint8Array(22);
          new DataView(key.buffer).setUint32(0, at);
          const value = new Uint8Array(Math.min(bytes, valueBytes));
          return { type: "set" as const, key, value };
        });
        await engine.commit(rows);
      }
      await engine.close();
    }
    kv.close();
  });

  it("splits batches that exceed the limits of Deno KV (H47)", async () => {
    const kv = await Deno.openKv(":memory:");
    const open = () => useDenoKv(kv);
    const log = [...commands(1, 1, 1500), command(1, 1501, 3_000_000)];
    const first = new KvStorage({ open, tailBytes: 64 << 20 });
    await first.open({ deployment: DEPLOYMENT });
    await first.write([createGroup(1), append(1, log)]);
    const rewritten = commands(2, 1, 1502, 2000);
    await first.write([append(1, rewritten)]);
    await first.close();
    const second = new KvStorage({ open, tailBytes: 64 << 20 });
    const { groups } = await second.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.tail, rewritten);
    await second.close();
    kv.close();
  });
});
