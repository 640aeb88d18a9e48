/**
 * Damages a small data directory in every possible way: each byte flipped, each
 * file removed, each file cut to each length. Afterwards, opening and reading
 * must return everything that was stored, or an error with file and offset
 * (H48, H49, H60).
 *
 * There are two exceptions:
 *
 * - An older snapshot may be used if the log contains everything after it
 *   (H54).
 * - Damage in the last frame of a killed process looks like an unfinished
 *   write. Opening may drop the batches of that frame, and reports a repair. A
 *   truncated segment is treated in this way only if it still has its allocated
 *   size.
 */
import { describe, it } from "node:test";
import { setImmediate as breathe } from "node:timers/promises";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type { GroupWrite } from "../../../../src/contracts/storage.ts";
import {
  append,
  command,
  commands,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  describe as describeAll,
  runStep,
  type Step,
} from "../../../support/crash/steps.ts";
import { STRIDE } from "../../../support/effort.ts";
import { FakeFileSystem } from "../../../support/storage/wal/fake_file_system.ts";
import {
  DEPLOYMENT,
  frameBounds,
  HEADER_BYTES,
  walOn,
} from "../../../support/storage/wal/fixtures.ts";
import { openOn } from "../../../support/storage/wal/steps.ts";

/** The segments are small, because the tests damage every byte. */
const OPTIONS = { segmentBytes: 900 } as const;

function write(...batch: readonly GroupWrite[]): Step {
  return { type: "write", batch, sync: true };
}

function snapshot(group: number, index: number, term: number): Step {
  const data = new Uint8Array(20).fill(16 * group + index);
  return { type: "snapshot", group, meta: metaAt(index, term), data };
}

/** A short run with snapshots, compactions and several segments. */
const STEPS: readonly Step[] = [
  write(createGroup(1), createGroup(2, 2), append(1, commands(1, 1, 4, 8))),
  write(append(2, commands(2, 1, 2, 20))),
  snapshot(1, 3, 1),
  snapshot(2, 2, 2),
  { type: "compact", group: 1, through: 2 },
  { type: "compact", group: 2, through: 2 },
  write({
    group: 2,
    hardState: { term: 2, vote: 3, commit: 2 },
    entries: [command(2, 3, 60)],
  }),
  write(append(1, [command(3, 5, 60)])),
  snapshot(1, 5, 3),
  write(append(1, [command(3, 6, 40)]), append(2, [command(2, 4, 40)])),
  write(append(1, [command(5, 7, 20)])),
];

/** A data directory and its expected contents. */
interface DataDirectory {
  readonly disk: FakeFileSystem;
  /** The complete contents, including the last frame. */
  readonly whole: string;
  /**
   * The contents after losing the last frame. Equals `whole` after a clean
   * shutdown, which rules out that loss.
   */
  readonly torn: string;
  /**
   * Position of the last frame. Only set if the process was killed: damage in
   * this frame then looks like an unfinished write.
   */
  readonly tail?: { readonly path: string; readonly from: number };
  /**
   * Path of the newest snapshot. Without this file, the log uses the previous
   * one.
   */
  readonly newest: string;
  /** The contents if the newest snapshot is missing. */
  readonly older: string;
}

async function readContents(
  disk: FakeFileSystem,
): Promise<{ text: string; repairs: readonly { file: string }[] }> {
  const storage = walOn(disk, OPTIONS);
  const { repairs, ...opened } = await storage.open({ deployment: DEPLOYMENT });
  try {
    const text = await describeAll(storage, { ...opened, repairs });
    return { text, repairs };
  } finally {
    await storage.close();
  }
}

/** Runs all steps, then closes the log or kills the process. */
async function makeDirectory(
  end: "closed" | "killed",
): Promise<DataDirectory> {
  const disk = new FakeFileSystem();
  const storage = await openOn(disk, OPTIONS);
  for (const step of STEPS.slice(0, -1)) await runStep(storage, step);
  await breathe();
  const before = await readContents(disk.kill());
  for (const step of STEPS.slice(-1)) await runStep(storage, step);
  await breathe();
  const killed = disk.kill();
  await storage.close();
  const kept = end === "closed" ? disk.kill() : killed;
  const whole = (await readContents(kept.kill())).text;
  const newest = kept.paths().findLast((path) => path.includes("snapshots/1/"));
  assert(newest !== undefined);
  const without = kept.kill();
  without.remove(newest);
  const older = (await readContents(without)).text;
  const common = { disk: kept, whole, newest, older };
  if (end === "closed") return { ...common, torn: whole };
  return { ...common, torn: before.text, tail: lastFrame(killed) };
}

function lastFrame(
  disk: FakeFileSystem,
): { readonly path: string; readonly from: number } {
  const segments = disk.paths().filter((path) => path.endsWith(".wal"));
  const path = segments.findLast((one) => disk.get(one)[HEADER_BYTES] !== 0);
  assert(path !== undefined);
  return { path, from: frameBounds(disk.get(path)).at(-2) ?? HEADER_BYTES };
}

/** The result of opening a damaged directory. */
type Outcome = "whole" | "older" | "torn" | "refused";

/** Opens a damaged directory. Throws if the outcome is not allowed. */
async function classify(
  directory: DataDirectory,
  disk: FakeFileSystem,
  damage: { readonly path: string; readonly at: number; readonly how: string },
): Promise<Outcome> {
  const what = `${damage.how} ${damage.at} of ${damage.path}`;
  let found: Awaited<ReturnType<typeof readContents>>;
  try {
    found = await readContents(disk);
  } catch (error) {
    assert(isRaftError(error), `${what}: ${error}`);
    assert(
      error.code === "corrupt" || error.code === "identityMismatch",
      `${what}: ${error}`,
    );
    assert(error.file !== undefined, `${what}: no file in ${error}`);
    assert(error.offset !== undefined, `${what}: no offset in ${error}`);
    return "refused";
  }
  if (found.text === directory.whole) return "whole";
  const repaired = found.repairs.map(({ file }) => file);
  const { newest, older, tail } = directory;
  if (found.text === older && damage.path === newest) {
    const isReported = damage.how === "without" ||
      repaired.includes(newest);
    assert(isReported, `${what}: the damage is not reported`);
    return "older";
  }
  const isTail = tail?.path === damage.path && damage.at >= tail.from;
  assert(isTail, `${what} changes what is read: ${found.text}`);
  assertEquals(found.text, directory.torn, what);
  assert(repaired.includes(damage.path), what);
  return "torn";
}

/** Counts the outcomes. */
class Tally {
  readonly counts: Record<Outcome, number> = {
    ...{ whole: 0, older: 0, torn: 0, refused: 0 },
  };

  add(outcome: Outcome): void {
    this.counts[outcome]++;
  }
}

async function flipEach(
  directory: DataDirectory,
  mask: (at: number) => number,
): Promise<Tally["counts"]> {
  const tally = new Tally();
  for (const path of directory.disk.paths()) {
    const content = directory.disk.get(path);
    for (let at = 0; at < content.length; at += STRIDE) {
      const spoilt = content.slice();
      spoilt[at] = (content[at] ?? 0) ^ mask(at);
      const disk = directory.disk.kill();
      disk.put(path, spoilt);
      tally.add(await classify(directory, disk, { path, at, how: "byte" }));
    }
  }
  return tally.counts;
}

for (const end of ["closed", "killed"] as const) {
  describe(`WalStorage on a small data directory (${end})`, () => {
    it("reads all data from a log with several segments", async () => {
      const { disk, whole, torn } = await makeDirectory(end);
      const segments = disk.paths().filter((path) => path.endsWith(".wal"));
      assert(segments.length >= 3, `${segments}`);
      assert(disk.paths().some((path) => path.endsWith(".idx")));
      assertEquals((await readContents(disk.kill())).text, whole);
      assertEquals(torn === whole, end === "closed");
    });

    // One bit is the smallest possible damage, all eight bits the largest.
    const what = end === "closed" ? "one bit" : "all bits";
    it(`reports every loss of data after flipping ${what} of any byte`, async () => {
      const directory = await makeDirectory(end);
      const flip = (at: number) => end === "closed" ? 1 << at % 8 : 0xff;
      const counts = await flipEach(directory, flip);
      const { older, refused, whole } = counts;
      const isAll = Math.min(refused, whole) * STRIDE > 500 &&
        older * STRIDE > 100;
      assert(isAll, JSON.stringify(counts));
      assertEquals(counts.torn > 0, end === "killed");
    });

    it("returns all data or an error if any single file is missing", async () => {
      const directory = await makeDirectory(end);
      for (const path of directory.disk.paths()) {
        const disk = directory.disk.kill();
        disk.remove(path);
        const damage = { path, at: 0, how: "without" };
        const outcome = await classify(directory, disk, damage);
        const isExtra = path.endsWith(".idx") || path.endsWith("/closed");
        if (isExtra) assertEquals(outcome, "whole", path);
        if (path.endsWith("/identity")) assertEquals(outcome, "refused");
        if (path === directory.newest) assertEquals(outcome, "older");
      }
    });

    it("reports every loss of data after truncating any file at any byte", async () => {
      const directory = await makeDirectory(end);
      const tally = new Tally();
      for (const path of directory.disk.paths()) {
        const content = directory.disk.get(path);
        for (let length = 0; length < content.length; length += STRIDE) {
          const disk = directory.disk.kill();
          disk.put(path, content.slice(0, length));
          const damage = { path, at: length, how: "cut to" };
          tally.add(await classify(directory, disk, damage));
        }
      }
      assert(tally.counts.refused * STRIDE > 500);
    });
  });
}
