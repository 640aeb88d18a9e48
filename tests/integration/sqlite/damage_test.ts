/** Damages the state files of running members, in virtual time. */
import * as fs from "node:fs";
import { join } from "node:path";
import { setImmediate } from "node:timers/promises";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { isRaftError } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import type { Database } from "@balsa/raft/sqlite";
import { MemoryNetwork } from "@balsa/raft/testing";
import { BLOCK_BYTES } from "../../../src/codec/sqlite_blocks.ts";
import { SimRandom } from "../../../src/simulator/base/prng.ts";
import { createDatabase } from "../../../src/sqlite/database.ts";
import { PREFETCH_BLOCKS } from "../../../src/sqlite/files.ts";
import { SqliteMachine } from "../../../src/sqlite/machine.ts";
import { scrub } from "../../../src/sqlite/scrub.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { ManualClock } from "../../support/host/manual_clock.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { present } from "../../support/present.ts";
import { inlineWorkers } from "../../support/sqlite_worker.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";

const FILL = `CREATE TABLE t (id INTEGER PRIMARY KEY);
  CREATE TABLE cold AS WITH RECURSIVE n(i) AS
    (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
    SELECT randomblob(3000) AS data FROM n`;

class Member {
  readonly db: Database;
  readonly directory: string;
  readonly log: RecordingLogger;

  constructor(db: Database, directory: string, log: RecordingLogger) {
    this.db = db;
    this.directory = directory;
    this.log = log;
  }

  get reports(): string[] {
    return this.log.lines.filter((line) => line.includes("found damage"));
  }

  /** There are two during a restore, and none after a removal. */
  get files(): string[] {
    const cache = join(this.directory, "sqlite-cache");
    return (fs.existsSync(cache) ? fs.readdirSync(cache) : [])
      .filter((name) => /^state-.*\.db$/.test(name))
      .map((name) => join(cache, name));
  }

  get file(): string {
    assertEquals(this.files.length, 1);
    return present(this.files[0]);
  }

  /** Damages the file, and waits until another one has taken its place. */
  async survive(damage: (path: string) => void): Promise<void> {
    const { file, reports } = this;
    fs.chmodSync(file, 0o600);
    damage(file);
    const isRebuilt = () => this.files.length === 1 && this.file !== file;
    await until(isRebuilt, { everyMs: 50 });
    await this.db.group.barrier();
    assertEquals(this.reports.length, reports.length + 1);
    assertStringIncludes(present(this.reports.at(-1)), file);
  }
}

async function open(count: number) {
  const clock = systemClock();
  const startWorker = inlineWorkers(clock);
  const settings = { clock, holdMs: 200, timeoutMs: 60_000, partBytes: 65_536 };
  const network = new MemoryNetwork();
  const members = Array.from({ length: count }, (_, at) => `m:${at + 1}`);
  const all = await Promise.all(members.map(async (_, at) => {
    const log = new RecordingLogger();
    const transport = network.transport();
    const directory = temporaryDirectory();
    const machine = new SqliteMachine({ clock, directory, startWorker });
    const options = { id: at + 1, members, transport, log, directory, machine };
    const db = createDatabase(await startMember(options), machine, settings);
    return new Member(db, directory, log);
  }));
  await present(all[0]).db.exec(FILL);
  for (const { db } of all) await db.group.barrier();
  return Object.assign(all, {
    async [Symbol.asyncDispose]() {
      await Promise.all(all.map(({ db }) => db.close()));
    },
  });
}

function flip(path: string, offset: number): void {
  const descriptor = fs.openSync(path, "r+");
  const byte = new Uint8Array(1);
  fs.readSync(descriptor, byte, 0, 1, offset);
  fs.writeSync(descriptor, byte.map((value) => value ^ 1), 0, 1, offset);
  fs.closeSync(descriptor);
}

const DAMAGE: ((path: string, random: SimRandom) => void)[] = [
  (path, random) => flip(path, random.below(fs.statSync(path).size)),
  // Every round reads the header.
  (path, random) => flip(path, random.below(100)),
  (path, random) => fs.truncateSync(path, random.below(20_000)),
  (path) => fs.rmSync(path),
  (path) => fs.rmSync(join(path, ".."), { recursive: true }),
  (path) => {
    fs.copyFileSync(path, `${path}.copy`);
    fs.renameSync(`${path}.copy`, path);
  },
];

/** Writes on all members during `work`. Then checks their rows and files. */
async function underLoad(all: Member[], work: () => Promise<void>) {
  const written: number[] = [];
  /** Calls that were with the leader when their own member found damage. */
  const inDoubt = new Set<number>();
  let lastId = 0;
  let isOver = false;
  const writers = all.map(async ({ db }) => {
    while (!isOver) {
      const id = ++lastId;
      try {
        await db.run("INSERT INTO t VALUES (?)", [id]);
        written.push(id);
      } catch (error) {
        // The round that finds the damage is refused.
        assert(isRaftError(error, "storageFailed"), `${error}`);
        if (error.outcome === "unknown") inDoubt.add(id);
      }
      await sleep(200);
    }
  });
  await Promise.all([work().finally(() => isOver = true), ...writers]);
  assert(written.length > 0);
  for (const { db, file } of all) {
    const rows = await db.all<[number]>("SELECT id FROM t", [], {
      arrays: true,
    });
    const certain = rows.flat().filter((id) => !inDoubt.has(id));
    assertEquals(certain, written.toSorted((a, b) => a - b));
    assert(fs.readFileSync(file).equals(fs.readFileSync(present(all[0]).file)));
    assertEquals(db.group.problems(), []);
  }
}

function test(name: string, run: () => Promise<void>): void {
  it(name, () => withVirtualTime(run));
}

describe("A damaged state file", () => {
  for (const [seed, count] of [[1, 1], [2, 3]] as const) {
    test(`is rebuilt under load in a group of ${count}`, async () => {
      const random = new SimRandom(seed);
      await using all = await open(count);
      await underLoad(all, async () => {
        for (const [at, damage] of random.shuffle(DAMAGE).entries()) {
          const member = present(all[at % count]);
          // The first rebuilds have only the log.
          if (at >= 3) await member.db.group.snapshot();
          await member.survive((path) => damage(path, random));
        }
      });
    });
  }

  test("is found in any block of an idle member, which writes nothing", async () => {
    const random = new SimRandom(3);
    await using all = await open(1);
    const member = present(all[0]);
    const content = fs.readFileSync(member.file);
    const { commitIndex } = member.db.group.status();
    for (
      const offset of [0, random.below(content.length), content.length - 1]
    ) {
      await member.survive((path) => flip(path, offset));
      assert(fs.readFileSync(member.file).equals(content));
    }
    assertEquals(member.db.group.status().commitIndex, commitIndex);
  });

  test("does not hide damage to the scratch copy from an open round", async () => {
    await using all = await open(1);
    const member = present(all[0]);
    const rows = await member.db.all("SELECT * FROM cold");
    const cache = join(member.file, "..");
    const name = fs.readdirSync(cache).find((it) => /^scratch.*db$/.test(it));
    const scratch = join(cache, present(name));
    let runCount = 0;
    await member.db.transaction(async (tx) => {
      await tx.run("INSERT INTO t VALUES (1)");
      if (++runCount > 1) return;
      // Every round proposes the last block.
      flip(scratch, fs.statSync(scratch).size - 1);
      await member.survive((path) => flip(path, BLOCK_BYTES));
    });
    assertEquals(await member.db.all("SELECT * FROM cold"), rows);
  });

  test("fails one snapshot, and the next one is whole", async () => {
    await using all = await open(1);
    const member = present(all[0]);
    const rows = await member.db.all("SELECT * FROM cold");
    let failed: Promise<unknown> | undefined;
    await member.survive((path) => {
      flip(path, 50_000);
      failed = member.db.group.snapshot().catch((error) => error);
    });
    assert(isRaftError(await failed, "machineFailed"));
    await member.db.group.snapshot();
    await member.survive((path) => flip(path, 50_000));
    assertEquals(await member.db.all("SELECT * FROM cold"), rows);
  });

  test("is rebuilt at most once a second, while reads wait", async () => {
    await using all = await open(1);
    const member = present(all[0]);
    const { db } = member;
    const readings = [];
    const startedAt = performance.now();
    for (let id = 1; id <= 4; id++) {
      await db.run("INSERT INTO t VALUES (?)", [id]);
      fs.chmodSync(member.file, 0o600);
      flip(member.file, 80);
      await assertRejects(() => db.group.snapshot());
      const sql = "SELECT max(id) AS id FROM t";
      readings.push((await db.get(sql, [], { consistency: "stale" }))?.id);
    }
    assertEquals(readings, [1, 2, 3, 4]);
    assertEquals(member.reports.length, 4);
    assert(performance.now() - startedAt >= 3_000, "in virtual time");
  });

  test("stops the member if its snapshot is damaged too", async () => {
    await using all = await open(1);
    const { db, directory, file } = present(all[0]);
    await db.group.snapshot();
    const snapshots = fs.globSync(`${directory}/**/*.snap`);
    assertEquals(snapshots.length, 1);
    flip(present(snapshots[0]), 30_000);
    fs.rmSync(file);
    const { code } = await until(() => db.group.status().stopped ?? false);
    assertEquals(code, "corrupt");
  });

  test("is not reported during writes, vacuums and snapshots", async () => {
    await using all = await open(3);
    await underLoad(all, async () => {
      for (const { db } of all) {
        await db.run("INSERT INTO cold SELECT randomblob(300000)");
        await sleep(1_000);
        await db.run("DELETE FROM cold WHERE length(data) > 3000");
        await Promise.all([db.vacuum(), db.group.snapshot(), sleep(1_000)]);
      }
    });
    assertEquals(all.flatMap(({ reports }) => reports), []);
  });
});

it("the background check reads one range per step, rests, and ends with its member", async () => {
  const clock = new ManualClock();
  const blockCount = 2 * PREFETCH_BLOCKS - 1;
  const steps: number[][] = [];
  const check = (first: number, count: number) => {
    if (first < blockCount) steps.at(-1)?.push(first, count);
    return Promise.resolve();
  };
  const stop = new AbortController();
  const pace = { clock, signal: stop.signal };
  const ended = scrub({ state: { blockCount } }, check, pace);
  while (steps.length < 5) {
    steps.push([]);
    assert(clock.fireNext(Infinity));
    await setImmediate();
  }
  const [start, end] = [[0, 1_024], [1_024, 1_024]];
  assertEquals(steps, [start, end, [], [], start]);
  stop.abort();
  await ended;
  assertEquals(clock.timerCount, 0);
});
