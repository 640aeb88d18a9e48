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
import { openDenoKv } from "../../../../storage/kv/deno.ts";
import {
  checkRefusedOpenings,
  checkSmallWrites,
  checkUnflushedCommit,
  inFiles,
} from "../../../support/storage/kv/engines.ts";
import { requires } from "../../../support/requires.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const temporaryFile = () => `${temporaryDirectory()}/raft.kv`;

/** Calls `onCommit` before every commit of Deno KV, until disposed. */
function interceptCommits(onCommit: () => void): Disposable {
  const { prototype } = Deno.AtomicOperation;
  const { commit } = prototype;
  prototype.commit = async function () {
    onCommit();
    return await commit.call(this);
  };
  return { [Symbol.dispose]: () => prototype.commit = commit };
}

describe("KvStorage in Deno KV after a crash", () => {
  const open = (directory: string) => openDenoKv(`${directory}/raft.kv`);
  const engine = () => inFiles(open);
  for (const { name, run } of storageCases({ engine })) it(name, run);

  it("leaves the files unchanged when it rejects an opening", () =>
    checkRefusedOpenings(open));
});

describe("openDenoKv", () => {
  it("creates the folder of the database", async () => {
    const folder = temporaryDirectory();
    await (await openDenoKv(`${folder}/data/member-1/raft.kv`)).close();
  });

  it("keeps all later commits after a killed process leaves an unflushed commit (H44)", async () => {
    await checkUnflushedCommit(openDenoKv);
  });

  it("rejects a database whose WAL cannot be checkpointed", async () => {
    const folder = temporaryDirectory();
    const path = `${folder}/raft.kv`;
    // SQLite checkpoints when the last connection closes.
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

describe("KvStorage in Deno KV", () => {
  it("finds the rows where 0.1.0 stored them", async () => {
    const path = temporaryFile();
    const kv = await Deno.openKv(path);
    await kv.set(["balsa", Uint8Array.of(1)], Uint8Array.of(2));
    kv.close();
    const engine = await openDenoKv(path);
    assertEquals(await engine.get(Uint8Array.of(1)), Uint8Array.of(2));
    // Long values are split at this length.
    assertEquals(engine.limits.valueBytes, 4096);
    await engine.close();
  });

  it(
    "reads no large rows for a small write",
    requires("linux"),
    () => checkSmallWrites((directory) => openDenoKv(`${directory}/raft.kv`)),
  );

  it("retries a commit while another connection locks the database", async () => {
    const path = temporaryFile();
    let refusalCount = 2;
    using _ = interceptCommits(() => {
      if (refusalCount === 0) return;
      refusalCount--;
      throw new TypeError("database is locked");
    });
    const storage = new KvStorage({ open: () => openDenoKv(path) });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1)]);
    assertEquals(refusalCount, 0);
    await storage.close();
  });

  it("continues to store entries after a snapshot has failed on a full disk (H56)", async () => {
    const path = temporaryFile();
    let isFull = false;
    using _ = interceptCommits(() => {
      if (isFull) throw new TypeError("database or disk is full");
    });
    const storage = new KvStorage({ open: () => openDenoKv(path) });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1), append(1, [command(1, 1)])]);
    const writer = await storage.snapshotWriter(1, metaAt(1, 1));
    isFull = true;
    const error = await assertRejects(
      () => writer.write(new Uint8Array(600_000)),
      RaftError,
    );
    assertEquals(error.code, "snapshotFailed");
    isFull = false;
    await storage.write([append(1, [command(1, 2)])]);
    await storage.close();
  });

  it("refuses a commit whose guard no longer holds (H80)", async () => {
    const engine = await openDenoKv(temporaryFile());
    const guard = { key: Uint8Array.of(1), value: Uint8Array.of(2) };
    await engine.commit([{ type: "set", ...guard }]);
    await engine.commit([{ type: "delete", key: guard.key }], guard);
    for (const stale of [guard, { ...guard }]) {
      const error = await assertRejects(
        () => engine.commit([{ type: "set", ...guard }], stale),
        RaftError,
      );
      assertEquals(error.code, "locked");
    }
    await engine.close();
  });

  it("accepts batches up to the limits of Deno KV", async () => {
    const engine = await openDenoKv(temporaryFile());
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
  });

  it("splits batches that exceed the limits of Deno KV (H47)", async () => {
    const path = temporaryFile();
    const open = () => openDenoKv(path);
    const log = [...commands(1, 1, 1500), command(1, 1501, 3_000_000)];
    const first = new KvStorage({ open, tuning: { tailBytes: 64 << 20 } });
    await first.open({ deployment: DEPLOYMENT });
    await first.write([createGroup(1), append(1, log)]);
    const rewritten = commands(2, 1, 1502, 2000);
    await first.write([append(1, rewritten)]);
    await first.close();
    const second = new KvStorage({ open, tuning: { tailBytes: 64 << 20 } });
    const { groups } = await second.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.tail, rewritten);
    await second.close();
  });
});
