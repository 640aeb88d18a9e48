/** The built-in machines store a copy of a `Buffer`, and return a `Uint8Array`. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { KvMachine } from "@balsa/raft/machines/kv";
import { openDatabase } from "@balsa/raft/sqlite";
import { MemoryNetwork, startTestCluster } from "@balsa/raft/testing";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const EXPECTED = Uint8Array.of(97, 98);

/** Overwrites the `Buffer` while the write is pending. */
function reusing<T>(write: (value: Buffer) => T): T {
  const value = Buffer.from("ab");
  const result = write(value);
  value.fill(0);
  return result;
}

describe("A Buffer that is reused", () => {
  it("is a parameter of SQL", async () => {
    await using db = await openDatabase({
      id: 1,
      members: ["a:1"],
      log: false,
      directory: temporaryDirectory(),
      transport: new MemoryNetwork().transport(),
    });
    await db.migrate(["CREATE TABLE t (body BLOB)"]);
    await reusing((value) => db.run("INSERT INTO t VALUES (?)", [value]));
    const rows = await reusing((value) =>
      db.all("SELECT body FROM t WHERE body = ?", [value])
    );
    assert.deepStrictEqual(rows.map(({ body }) => body), [EXPECTED]);
  });

  it("is a value of the key-value machine", async () => {
    await using cluster = await startTestCluster(() => new KvMachine());
    await reusing((value) =>
      cluster.member(1).propose({ type: "put", key: "a", value })
    );
    for (const id of [1, 2, 3]) {
      const answer = await cluster.member(id).read({ type: "get", key: "a" });
      assert(answer.type === "get");
      assert.deepStrictEqual(answer.item?.value, EXPECTED);
    }
  });
});
