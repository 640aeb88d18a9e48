/** Tests that damage to the scratch copy stays there. */
import { assert, assertEquals } from "@std/assert";
import {
  closeSync,
  existsSync,
  openSync,
  readFileSync,
  writeSync,
} from "node:fs";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { describe, it } from "node:test";
import { isRaftError } from "@balsa/raft";
import { type Database, SqlError } from "@balsa/raft/sqlite";
import { BLOCK_BYTES } from "../../../src/codec/sqlite_blocks.ts";
import { scaled } from "../../support/effort.ts";
import { present } from "../../support/present.ts";
import { type Draw, drawFrom } from "../../support/random.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { type InlineMember, openInline } from "./inline_member.ts";
import { assertValues, cacheFile, openThree } from "./members.ts";

const PAGE_SIZES = [512, 1_024, 2_048, 4_096, 8_192, 16_384, 32_768, 65_536];
const SCRATCH = /^scratch.*db$/;
const ROWS = Array.from({ length: 60 }, (_, at) => `row ${at} `.repeat(30));
const COUNT_UP = "UPDATE t SET n = n + 1";

function flip(path: string, position: number, mask: number): void {
  const byte = present(readFileSync(path)[position]) ^ mask;
  const descriptor = openSync(path, "r+");
  writeSync(descriptor, Uint8Array.of(byte), 0, 1, position);
  closeSync(descriptor);
}

async function openWithRows(pageBytes: number): Promise<InlineMember> {
  const path = join(temporaryDirectory(), "db");
  const plain = new DatabaseSync(path);
  plain.exec(`PRAGMA synchronous = OFF; PRAGMA page_size = ${pageBytes};
    CREATE TABLE t (id INTEGER PRIMARY KEY, body, n DEFAULT 1000);
    INSERT INTO t (body) VALUES ${ROWS.map((row) => `('${row}')`)}`);
  plain.close();
  const member = await openInline();
  await member.db.importOnce(path, {});
  return member;
}

/** Returns the blocks that `write` changes. */
async function findChanges(
  { machine }: InlineMember,
  write: () => Promise<unknown>,
): Promise<number[]> {
  const { state } = machine;
  const blocks = Array.from({ length: state.blockCount }, (_, at) => at);
  const before = blocks.map((block) => state.checksumOf(block));
  await write();
  return blocks.filter((block) => state.checksumOf(block) !== before[block]);
}

/** Changes one byte in one of these blocks, or by default anywhere. */
async function damage(
  { directory, machine: { scratch, state } }: InlineMember,
  draw: Draw,
  blocks?: readonly number[],
): Promise<string> {
  const block = blocks?.[draw(blocks.length)] ?? draw(state.blockCount);
  // The headers of the file and of its pages are a small target otherwise.
  const offset = draw(draw(3) === 0 ? 120 : BLOCK_BYTES);
  const [position, mask] = [block * BLOCK_BYTES + offset, 1 + draw(255)];
  await scratch.use(async () => {
    // SQLite reads the damage only if it has not cached the page.
    if (draw(4) > 0) await scratch.thread.call("disconnect");
    const path = cacheFile(directory, SCRATCH);
    flip(path, position % readFileSync(path).length, mask);
  });
  return `byte ${position} ^ ${mask}`;
}

/** Damage may fail a call, which then must have changed nothing. */
function succeeds(call: Promise<unknown>): Promise<boolean> {
  return call.then(() => true, (error) => {
    if (error instanceof SqlError) return false;
    if (isRaftError(error, "storageFailed")) return false;
    throw error;
  });
}

async function describeState(db: Database): Promise<unknown> {
  return [
    await db.all("SELECT id, body FROM t"),
    await db.all("SELECT name, sql FROM sqlite_schema ORDER BY name"),
    await db.all(`SELECT * FROM pragma_user_version, pragma_application_id,
      pragma_page_size, pragma_encoding, pragma_integrity_check`),
  ];
}

describe("A changed byte in the scratch copy", () => {
  for (const pageBytes of PAGE_SIZES) {
    it(`never reaches the state, with pages of ${pageBytes} bytes`, async () => {
      await using member = await openWithRows(pageBytes);
      const { db, machine } = member;
      const draw = drawFrom(pageBytes);
      const scripts = [COUNT_UP];
      await db.migrate(scripts);
      const expected = await describeState(db);
      let n = 1_001;
      for (let round = 0; round < scaled(90); round++) {
        const kind = present(["write", "vacuum", "migration"][round % 3]);
        const write = () => db.run(COUNT_UP).then(() => n++);
        const blocks = kind === "write"
          ? await findChanges(member, write)
          : undefined;
        const what = `${kind} after ${await damage(member, draw, blocks)}`;
        if (kind === "write") await succeeds(write());
        else if (kind === "vacuum") await succeeds(db.vacuum());
        else if (await succeeds(db.migrate([...scripts, COUNT_UP]))) {
          scripts.push(COUNT_UP);
          n++;
        }
        assertEquals(await describeState(db), expected, what);
        assertEquals(await db.all("SELECT DISTINCT n FROM t"), [{ n }], what);
        machine.scratch.discard();
      }
    });
  }

  it("is not moved to another page by a vacuum or a migration", async () => {
    await using member = await openInline();
    const { db, directory, machine: { scratch } } = member;
    await db.exec(`CREATE TABLE gap AS SELECT zeroblob(99999);
      CREATE TABLE t AS SELECT 'intact'; CREATE TABLE last (a); DROP TABLE gap`);
    const copy = () => db.migrate(["CREATE TABLE u AS SELECT * FROM t"]);
    for (const move of [copy, () => db.vacuum()]) {
      await scratch.use(async () => {
        await scratch.thread.call("disconnect");
        const path = cacheFile(directory, SCRATCH);
        flip(path, readFileSync(path).lastIndexOf("intact"), 1);
      });
      await move();
      await assertValues(db, ["intact", "intact"], "SELECT * FROM t, u");
    }
  });

  it("does not fail the write that finds it, on any member", async () => {
    await using three = await openThree();
    await three.leader.exec(
      "CREATE TABLE t AS SELECT 'intact' AS body, 0 AS n",
    );
    for (const [at, db] of three.all.entries()) {
      await db.transaction((tx) => tx.run(COUNT_UP));
      const path = cacheFile(present(three.directories[at]), SCRATCH);
      flip(path, readFileSync(path).indexOf("intact"), 1);
      // Another member's write empties this member's page cache.
      await present(three.all[(at + 1) % 3])
        .transaction((tx) => tx.run(`CREATE TABLE other${at} (a)`));
      await db.transaction((tx) => tx.run(COUNT_UP));
    }
    for (const db of three.all) await assertValues(db, ["intact", 6]);
  });
});

describe("The background check", () => {
  for (const pattern of [SCRATCH, /^reader.*db$/]) {
    it(`replaces a copy whose damage no write has touched: ${pattern}`, async () => {
      await using member = await openWithRows(4_096);
      const { db, directory } = member;
      const read = () => db.all("SELECT body FROM t", [], { arrays: true });
      await read();
      const path = cacheFile(directory, pattern);
      flip(path, readFileSync(path).lastIndexOf("row 59"), 1);
      await until(() => !existsSync(path));
      await db.exec("CREATE TABLE u AS SELECT body FROM t");
      assertEquals((await read()).flat(), ROWS);
      await assertValues(db, ROWS, "SELECT * FROM u");
    });
  }
});

describe("An intact scratch copy", () => {
  for (const pageBytes of PAGE_SIZES) {
    it(`is never discarded, with pages of ${pageBytes} bytes`, async () => {
      await using member = await openWithRows(pageBytes);
      const { db, machine: { scratch, state } } = member;
      const draw = drawFrom(pageBytes);
      const scripts: string[] = [];
      const grow = () =>
        `INSERT INTO t (body) VALUES (zeroblob(${draw(3 * pageBytes)}))`;
      const calls = [
        () => db.run(grow()),
        () => db.run(`DELETE FROM t WHERE id % 5 = ${draw(5)}`),
        () => db.transaction((tx) => tx.run(COUNT_UP)),
        () => db.vacuum(),
        () => (scripts.push(grow()), db.migrate(scripts)),
        () => succeeds(db.migrate([...scripts, `${grow()}; COMMIT; SELEC`])),
        () => succeeds(db.exec(`${grow()}; SELEC`)),
        () => scratch.check(0, state.blockCount),
      ];
      const path = cacheFile(member.directory, SCRATCH);
      for (let left = scaled(300); left > 0; left--) {
        const call = present(calls[draw(calls.length)]);
        await call();
        const isKept = cacheFile(member.directory, SCRATCH) === path;
        assert(isKept, String(call));
      }
    });
  }
});
