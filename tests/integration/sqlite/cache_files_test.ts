/** Tests that a statement or another program cannot ruin a member's disk. */
import { assertEquals, assertRejects } from "@std/assert";
import fs from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { RaftError } from "@balsa/raft";
import { SqlError } from "@balsa/raft/sqlite";
import { openInline } from "./inline_member.ts";
import { assertValues, cacheFile } from "./members.ts";

const COUNT = "SELECT count(*) FROM t";
const insert = (
  count: number,
) => `INSERT INTO t WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ${count})
   SELECT randomblob(4000) FROM n`;

it("an endless insert fails at half of the free space, and ordinary ones continue", async (t) => {
  const real = fs.statfsSync(".");
  const { mock } = t.mock.method(fs, "statfsSync", () => ({
    ...real,
    bavail: 1e3,
    bsize: 4e3,
    frsize: 4e3,
  }));
  using _ = { [Symbol.dispose]: () => mock.restore() };
  await using member = await openInline();
  const { db } = member;
  await db.exec("CREATE TABLE t (a)");
  await assertRejects(() => db.run(insert(-1)), SqlError, "full");
  for (let round = 0; round < 3; round++) await db.run(insert(300));
  await assertValues(db, [900], COUNT);
});

it("a large write succeeds as soon as disk space is freed", async (t) => {
  const space = { ...fs.statfsSync("."), bavail: 10, bsize: 4e3, frsize: 4e3 };
  const { mock } = t.mock.method(fs, "statfsSync", () => space);
  using _ = { [Symbol.dispose]: () => mock.restore() };
  await using member = await openInline();
  const { db } = member;
  await db.exec("CREATE TABLE t (a)");
  await assertRejects(() => db.run(insert(100)), SqlError, "full");
  await db.transaction((tx) => tx.get(COUNT), { readOnly: true });
  space.bavail = 1e3;
  await db.run(insert(100));
  await assertValues(db, [100], COUNT);
});

it("ENOSPC on the state file stops the member with storageFailed", async (t) => {
  await using member = await openInline();
  const { db, machine: { state: { file: { path } } } } = member;
  await db.exec("CREATE TABLE t (a)");
  const [{ ino }, { writeSync }] = [fs.statSync(path), fs];
  const write = (descriptor: number, ...rest: [string]) => {
    if (fs.fstatSync(descriptor).ino !== ino) {
      return writeSync(descriptor, ...rest);
    }
    throw Object.assign(new Error("No space"), { code: "ENOSPC" });
  };
  const { mock } = t.mock.method(fs, "writeSync", write);
  using _ = { [Symbol.dispose]: () => mock.restore() };
  const error = await assertRejects(() => db.run(insert(1)), RaftError);
  assertEquals([error.code, error.outcome], ["storageFailed", "unknown"]);
  const { code, message } = await db.group.closed;
  assertEquals(
    [code, message],
    ["storageFailed", `Cannot write to "${path}": the disk is full (ENOSPC)`],
  );
});

it("a discarded scratch copy leaves no file behind", async () => {
  await using member = await openInline();
  const { db, directory, machine: { scratch } } = member;
  await db.exec("CREATE TABLE t (a)");
  const names = await scratch.use(() => {
    scratch.discard();
    return fs.readdirSync(join(directory, "sqlite-cache"));
  });
  assertEquals(names.filter((name) => name.startsWith("scratch")), []);
});

it("a check during a round of several parts keeps a healthy copy", async () => {
  await using member = await openInline();
  const { db, directory, machine: { reader } } = member;
  await db.exec("CREATE TABLE t (a)");
  await assertValues(db, [0], COUNT);
  const path = cacheFile(directory, /^reader.*db$/);
  let isDone = false;
  const write = db.run(insert(600)).finally(() => isDone = true);
  while (!isDone) await reader.check(0, 1_024);
  await write;
  assertEquals(cacheFile(directory, /^reader.*db$/), path);
});
