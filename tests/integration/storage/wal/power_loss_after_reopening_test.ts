/**
 * Symptom: a process was killed. Its log was opened and written again, and then
 * the power failed. After that, the log was refused as corrupt, or an
 * acknowledged entry was missing.
 *
 * Cause: opening the log flushed only the segment for the next frame. If the
 * last frame sealed the previous segment, that segment was not flushed. Frames
 * after a missing seal look like damage. Also, after a failed flush, a second
 * flush wrote nothing, because the operating system treated the pages as
 * written (H44).
 *
 * Why no test found it: in the tests, all data of a killed process was durable,
 * and a failed flush could be retried.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  append,
  command,
  createGroup,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import { DEPLOYMENT, walOn } from "../../../support/storage/wal/fixtures.ts";
import { Random } from "../../../support/random.ts";

/** Number of entries in a run. They fill several segments. */
const ENTRY_COUNT = 12;
const OPTIONS = { segmentBytes: 512 };

/** Waits until all pending promises have settled. */
async function drainMicrotasks(): Promise<void> {
  for (let count = 0; count < 1_000; count++) await Promise.resolve();
}

/**
 * Writes entries. Calls `interrupt` at flush `number` and at all later flushes
 * of files and directories. Returns the number of acknowledged entries, or
 * `undefined` if there were fewer than `number` flushes.
 */
async function writeUntilFlush(
  disk: FakeFileSystem,
  number: number,
  interrupt: (isFirst: boolean) => void | Promise<void>,
): Promise<number | undefined> {
  let flushes = 0;
  disk.onOperation = ({ type }) => {
    if (type !== "sync" && type !== "syncDirectory") return;
    if (++flushes >= number) return interrupt(flushes === number);
  };
  let acknowledged = 0;
  const run = async () => {
    const storage = walOn(disk, OPTIONS);
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1)]);
    // Two writes wait at the same time, so the log still writes after a failure.
    let previous = Promise.resolve();
    for (let index = 1; index <= ENTRY_COUNT; index++) {
      const write = storage.write([append(1, [command(1, index, 60)])])
        .then(() => void (acknowledged = index));
      write.catch(() => {});
      await previous;
      previous = write;
    }
    await previous;
  };
  run().catch(() => {});
  await drainMicrotasks();
  return flushes < number ? undefined : acknowledged;
}

/**
 * Opens the log as if in a new process, and writes one entry. Returns the index
 * of the entry.
 */
async function reopenAndWrite(disk: FakeFileSystem): Promise<number> {
  disk.onOperation = () => {};
  disk.forgetLocks();
  const storage = walOn(disk, OPTIONS);
  const { groups } = await storage.open({ deployment: DEPLOYMENT });
  if (groups.length === 0) await storage.write([createGroup(1)]);
  const index = (groups[0]?.lastIndex ?? 0) + 1;
  await storage.write([append(1, [command(1, index, 60)])]);
  return index;
}

/**
 * Simulates power failures that keep nothing or a random part of the unflushed
 * data. Returns the lowest last index of the log.
 */
async function lastIndexAfterPowerLoss(
  disk: FakeFileSystem,
  random: Random,
): Promise<number> {
  const keep = (count: number) => random.below(count + 1);
  const some = { keepBytes: keep, keepNames: keep };
  const found: number[] = [];
  for (const choices of [undefined, some, some]) {
    const after = disk.crash(choices);
    const storage = walOn(after, OPTIONS);
    const { groups } = await storage.open({ deployment: DEPLOYMENT });
    await storage.close();
    assertEquals(after.openCount, 0);
    found.push(groups[0]?.lastIndex ?? 0);
  }
  return Math.min(...found);
}

describe("a log that was reopened and written before a power failure", () => {
  const interruptions: Record<
    string,
    (isFirst: boolean) => void | Promise<void>
  > = {
    "a kill during a flush": () => new Promise(() => {}),
    "a failed flush": (isFirst) => {
      if (isFirst) throw new SystemError("EIO", "sync");
    },
  };
  for (const [what, interrupt] of Object.entries(interruptions)) {
    it(`contains all entries that were acknowledged before and after ${what}`, async () => {
      let number = 1;
      for (;; number++) {
        const disk = new FakeFileSystem();
        disk.forgetsFailedSyncs = true;
        const acknowledged = await writeUntilFlush(disk, number, interrupt);
        if (acknowledged === undefined) break;
        const random = new Random(number);
        const found = await lastIndexAfterPowerLoss(disk, random);
        assert(found >= acknowledged, `flush ${number}: found ${found}`);
        // The next process cannot detect that directory entries were never
        // synced.
        if (disk.hasForgottenNames) continue;
        const last = await reopenAndWrite(disk);
        assertEquals(last > acknowledged, true, `flush ${number}`);
        assertEquals(await lastIndexAfterPowerLoss(disk, random), last);
      }
      assertEquals(number > ENTRY_COUNT, true);
    });
  }
});
