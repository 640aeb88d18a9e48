/**
 * Crashes the engine at each commit in turn. Acknowledged steps must survive,
 * and all others must be atomic.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  append,
  commands,
  createGroup,
  DEPLOYMENT,
} from "../../../../src/testing/suites/storage_samples.ts";
import { KvStorage, type OrderedKv } from "../../../../storage/kv/mod.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";
import {
  expectedStates,
  openAndDescribe,
  runStep,
  type Step,
  StepDrawer,
} from "../../../support/crash/steps.ts";
import {
  purgedMarkers,
  requireErased,
} from "../../../support/crash/erasure.ts";
import { recordedBatches } from "../../../support/storage/wal/fixtures.ts";
import { scaled } from "../../../support/effort.ts";
import {
  SMALL_LIMITS,
  storageOn,
} from "../../../support/storage/kv/kv_fixtures.ts";
import { Random } from "../../../support/random.ts";

/**
 * The commit during which the process dies, and whether that commit is durable.
 */
interface Crash {
  readonly commit: number;
  readonly isKept: boolean;
}

/** Creates an engine whose process dies during a commit. */
function crashingKv(data: MemoryKv, kv: OrderedKv, crash: Crash): OrderedKv {
  let commits = 0;
  return {
    name: kv.name,
    limits: kv.limits,
    get: (key) => kv.get(key),
    list: (range) => kv.list(range),
    purge: async () => await kv.purge?.(),
    commit: async (operations, guard) => {
      const isLast = ++commits === crash.commit;
      if (!isLast || crash.isKept) await kv.commit(operations, guard);
      if (!isLast) return;
      data.crash();
      throw new Error("The process died");
    },
    close: () => kv.close(),
  };
}

/** Creates a storage whose process will die. */
function crashingStorage(data: MemoryKv, crash: Crash): KvStorage {
  return new KvStorage({
    open: async () => crashingKv(data, await data.open(), crash),
  });
}

/**
 * Runs steps until the process dies. Returns the number of acknowledged steps.
 */
async function runUntilCrash(
  data: MemoryKv,
  steps: readonly Step[],
  crash: Crash,
): Promise<number> {
  const storage = crashingStorage(data, crash);
  let acknowledged = 0;
  try {
    await storage.open({ deployment: DEPLOYMENT });
    for (const step of steps) {
      await runStep(storage, step);
      acknowledged++;
    }
  } catch {
    // The simulated crash. Any other error shows up when the caller checks the
    // data.
  }
  await storage.close();
  data.crash();
  return acknowledged;
}

/** Returns how many commits the steps need if there is no crash. */
async function countCommits(
  steps: readonly Step[],
  models: readonly string[],
  make: () => MemoryKv,
): Promise<number> {
  const data = make();
  const never = { commit: Infinity, isKept: true };
  assertEquals(await runUntilCrash(data, steps, never), steps.length);
  assertEquals(await openAndDescribe(storageOn(data)), models.at(-1));
  return data.commits;
}

/**
 * Checks that the data matches the model after the acknowledged steps, or after
 * one more. Returns the number of steps whose effects are in the data.
 */
async function checkLeft(
  data: MemoryKv,
  models: readonly string[],
  acknowledged: number,
): Promise<number> {
  const left = await openAndDescribe(storageOn(data));
  for (const count of [acknowledged, acknowledged + 1]) {
    if (left === models[count]) return count;
  }
  assertEquals(left, models[acknowledged]);
  return acknowledged;
}

const batches: readonly Step[] = recordedBatches(800).map(
  (batch) => ({ type: "write", batch, sync: true }),
);

/** Draws only steps that are durable once acknowledged. */
function drawSteps(seed: number, count: number): Step[] {
  const drawer = new StepDrawer(new Random(seed), {
    snapshots: true,
    purges: true,
  });
  return Array.from({ length: count }, () => {
    const step = drawer.draw();
    return step.type === "write" ? { ...step, sync: true } : step;
  });
}

const engines = [
  ["with large commits", () => new MemoryKv()],
  [
    "with very small commits",
    () => new MemoryKv({ limits: SMALL_LIMITS }),
  ],
] as const;

for (const [where, make] of engines) {
  describe(`KvStorage ${where} after a crash`, () => {
    it("keeps all acknowledged batches and no partial ones, whichever commit failed (H47, H53)", async () => {
      const models = await expectedStates(batches);
      const commits = await countCommits(batches, models, make);
      assert(commits > batches.length, "there are too few commits");
      for (let commit = 1; commit <= commits; commit++) {
        for (const isKept of [false, true]) {
          const data = make();
          const crash = { commit, isKept };
          const count = await runUntilCrash(data, batches, crash);
          const found = await checkLeft(data, models, count);
          // The storage must accept the remaining batches after the crash.
          const rest = batches.slice(found);
          await runUntilCrash(data, rest, { commit: Infinity, isKept });
          await checkLeft(data, models, batches.length);
        }
      }
    });

    it("replaces the first and the last stored entry atomically (H47)", async () => {
      const steps = [
        [createGroup(1), append(1, commands(1, 1, 3))],
        [append(1, commands(2, 1, 20))],
      ].map((batch): Step => ({ type: "write", batch, sync: true }));
      const models = await expectedStates(steps);
      const commits = await countCommits(steps, models, make);
      for (let commit = 1; commit <= commits; commit++) {
        const data = make();
        const crash = { commit, isKept: true };
        await checkLeft(data, models, await runUntilCrash(data, steps, crash));
      }
    });

    it("loses nothing if the process crashes again while it opens the storage", async () => {
      const models = await expectedStates(batches);
      const commits = await countCommits(batches, models, make);
      for (let commit = 2; commit <= commits; commit += 3) {
        for (let second = 1; second <= 6; second++) {
          const data = make();
          const first = { commit, isKept: commit % 2 === 0 };
          const count = await runUntilCrash(data, batches, first);
          const again = { commit: second, isKept: second % 2 === 0 };
          await runUntilCrash(data, [], again);
          await checkLeft(data, models, count);
        }
      }
    });

    it("has no obsolete row after a purge, whichever commit fails later", async () => {
      for (let seed = 1; seed <= scaled(20); seed++) {
        const steps = drawSteps(seed, 20);
        const models = await expectedStates(steps);
        const commits = await countCommits(steps, models, make);
        for (let commit = 1; commit <= commits; commit += 3) {
          const data = make();
          const crash = { commit, isKept: commit % 2 === 0 };
          const count = await runUntilCrash(data, steps, crash);
          const purged = steps.slice(0, count)
            .flatMap((_, at) => purgedMarkers(steps, models, at + 1));
          const kv = await data.open();
          const all = { start: Uint8Array.of(0), end: Uint8Array.of(255) };
          const rows = [];
          for await (const row of kv.list(all)) rows.push(row);
          requireErased(rows, purged);
          await kv.close();
          await checkLeft(data, models, count);
        }
      }
    });

    it("matches the model after random steps (H54, H55, H63)", async () => {
      for (let seed = 1; seed <= scaled(16); seed++) {
        const steps = drawSteps(seed, 25);
        const models = await expectedStates(steps);
        const commits = await countCommits(steps, models, make);
        for (let crash = 0; crash < 5; crash++) {
          const data = make();
          const commit = 1 + (seed * 31 + crash * 7919) % commits;
          const isKept = crash % 2 === 0;
          const count = await runUntilCrash(data, steps, { commit, isKept });
          const found = await checkLeft(data, models, count);
          const rest = steps.slice(found);
          await runUntilCrash(data, rest, { commit: Infinity, isKept });
          await checkLeft(data, models, steps.length);
        }
      }
    });
  });
}
