/** Tests the state machine with the parts that real SQL produces. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { machineCases } from "@balsa/raft/testing";
import type { CommittedCommand } from "../../../src/contracts/state_machine.ts";
import { RUN_BLOCKS } from "../../../src/codec/sqlite_blocks.ts";
import type { Part } from "../../../src/codec/sqlite_format.ts";
import type { RawResult } from "../../../src/sqlite/connection.ts";
import { SqliteMachine } from "../../../src/sqlite/machine.ts";
import type { Scratch } from "../../../src/sqlite/scratch.ts";
import { parseScript } from "../../../src/sqlite/statements.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { noop } from "../../../src/util/tasks.ts";
import { present } from "../../support/present.ts";
import { inlineWorkers } from "../../support/sqlite_worker.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

function create(clock = systemClock()) {
  const directory = temporaryDirectory();
  const startWorker = inlineWorkers(systemClock());
  const machine = new SqliteMachine({ clock, directory, startWorker });
  return Object.assign(machine, {
    [Symbol.asyncDispose]: async () => await machine.close(),
  });
}

function apply(machine: SqliteMachine, parts: Part[]): Promise<boolean[]> {
  return machine.apply(
    parts.map((command) => ({ command }) as CommittedCommand<Part>),
  );
}

/** Runs a statement in the thread of a copy that is in use, and returns its rows. */
async function runOn({ thread }: Scratch, sql: string): Promise<unknown> {
  await thread.call("begin", {});
  const [result] = await thread.call("run", parseScript(sql));
  await thread.call("end", { commits: true, mayRestart: false });
  return result?.[1];
}

/** Runs a statement on the scratch copy, and returns its round in two parts. */
async function runRound(
  { scratch, summary }: SqliteMachine,
  sql: string,
): Promise<[Part, Part]> {
  const { blockCount, blocks } = present(
    await scratch.use(async () => {
      const oldCount = scratch.begin();
      if (sql === "VACUUM") await scratch.thread.call("vacuum");
      else await runOn(scratch, sql);
      return await scratch.collect(oldCount);
    }),
  );
  const patches = scratch.diff(blocks, summary.version + 1);
  const head = { member: 1, round: 7, base: summary.version };
  const commit: Part["commit"] = {
    blockCount,
    isImport: false,
    receipts: [[1, 2, Uint8Array.of(3)]],
  };
  return [
    { ...head, position: 0, patches: patches.slice(0, 1) },
    { ...head, position: 1, patches: patches.slice(1), commit },
  ];
}

async function write(machine: SqliteMachine, script: string): Promise<Part[]> {
  const parts = [];
  for (const [sql] of parseScript(script)) {
    parts.push(...await runRound(machine, sql.trim()));
    assertEquals(await apply(machine, parts.slice(-2)), [true, true]);
  }
  return parts;
}

const source = create();
await source.open();
// With an odd number of rounds, the cases take their snapshots between two
// parts.
const commands = await write(
  source,
  `CREATE TABLE t (a); INSERT INTO t VALUES (1), (randomblob(20000));
  DELETE FROM t WHERE a != 1; VACUUM; CREATE INDEX i ON t (a)`,
);
await source.close();

describe("SqliteMachine", () => {
  // The machine itself answers only lookups.
  const queries = parseScript(
    "SELECT * FROM sqlite_schema WHERE rowid = 1; SELECT * FROM sqlite_schema WHERE rowid = 2",
  );
  for (const { name, run } of machineCases({ create, commands, queries })) {
    it(name, run);
  }

  it("refuses parts that are out of order, outdated or from another round", async () => {
    await using machine = create();
    await machine.open();
    const [first, last] = await runRound(machine, "CREATE TABLE t (a)");
    const strays = [{ ...last, round: 8 }, { ...last, position: 2 }];
    assertEquals(
      await apply(machine, [last, first, ...strays, last, first, last]),
      [false, true, false, false, true, false, false],
    );
  });

  it("repairs the pages that a refused VACUUM has truncated", async () => {
    await using machine = create();
    await machine.open();
    await write(
      machine,
      "CREATE TABLE gap AS SELECT zeroblob(99999); CREATE TABLE t AS SELECT 5; DROP TABLE gap",
    );
    const [, { commit }] = await runRound(machine, "VACUUM");
    // The schema, the table, and the free page of the index that keeps its rowids.
    assertEquals(commit?.blockCount, 3);
    const { scratch } = machine;
    const sql = "SELECT * FROM t, pragma_integrity_check";
    assertEquals(await scratch.use(() => runOn(scratch, sql)), [[5, "ok"]]);
  });

  it("runs the first write after a restore on the restored rows", async () => {
    await using behind = create();
    await using ahead = create();
    await behind.open();
    await ahead.open();
    await apply(ahead, await write(behind, "CREATE TABLE t AS SELECT 1 a"));
    // Leaves no stale block that the next write would copy anyway.
    await behind.scratch.use(noop);
    await write(ahead, "UPDATE t SET a = a + 10");
    const snapshot = ahead.snapshot();
    await behind.restore(snapshot.chunks());
    snapshot.release?.();
    await apply(ahead, await write(behind, "UPDATE t SET a = a + 100"));
    for (const machine of [behind, ahead]) {
      const outcome = machine.query([
        "SELECT a FROM t WHERE rowid = 1",
        [],
        {},
      ]);
      assert(outcome !== null && "value" in outcome);
      const [, rows] = outcome.value as RawResult;
      assertEquals(rows, [[111]]);
    }
  });

  it("copies and truncates a large file in slices", async () => {
    const clock = systemClock();
    const sizes = new Set<number>();
    let pauses = 0;
    await using machine = create({
      ...clock,
      schedule(task) {
        pauses++;
        sizes.add(machine.state.blockCount);
        clock.schedule(task);
      },
    });
    await machine.open();
    await write(machine, "CREATE TABLE t AS SELECT zeroblob(5000000)");
    const { blockCount } = machine.state;
    const pausesBefore = pauses;
    await machine.reader.use(noop);
    assert(pauses > pausesBefore);
    await write(machine, "DROP TABLE t; VACUUM");
    assert(sizes.size >= blockCount / RUN_BLOCKS);
  });

  it("yields to the event loop while applying a multi-part write", async () => {
    const clock = systemClock();
    const sizes: number[] = [];
    await using machine = create({
      ...clock,
      schedule: (task) =>
        clock.schedule(() => {
          sizes.push(machine.state.blockCount);
          task();
        }),
    });
    await machine.open();
    const [first, last] = await runRound(
      machine,
      "CREATE TABLE t AS SELECT randomblob(14000)",
    );
    const parts = [...first.patches, ...last.patches]
      .map((patch, position) => ({ ...first, position, patches: [patch] }));
    await apply(machine, parts);
    await apply(machine, [{ ...last, position: parts.length, patches: [] }]);
    assertEquals(sizes, [1, 2, 3, 4, 5]);
  });

  it("puts no damaged block in a snapshot", async () => {
    await using machine = create();
    await machine.open();
    await apply(machine, commands);
    machine.state.file.write(5_000, Uint8Array.of(1, 2, 3));
    await assertRejects(
      () => Array.fromAsync(machine.snapshot().chunks()),
      Error,
      "has changed it",
    );
  });
});
