/**
 * Kills a process after it created a directory but before it synced the parent
 * directory. The next process finds the directory but must not assume that it
 * is durable. Otherwise a power loss would remove the directory with all
 * acknowledged data in it (H51).
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  append,
  commands,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  DEPLOYMENT,
  DIRECTORY,
} from "../../../support/storage/wal/fixtures.ts";
import { PossibleDisks } from "../../../support/crash/possible_disks.ts";
import { type Image, Recorder } from "../../../support/crash/recorder.ts";
import { runStep } from "../../../support/crash/steps.ts";
import { EMPTY_DISK, logOn } from "../../../support/crash/trial.ts";
import { Random } from "../../../support/random.ts";

const random = new Random(1);

/**
 * Runs `work` and kills the process. Returns the disk for the next process, and
 * `left`, which returns what a power loss would leave of it.
 */
async function killedAfter(
  work: (disk: Recorder) => Promise<void>,
): Promise<{ disk: Recorder; left: () => Image }> {
  const first = new Recorder(EMPTY_DISK, random);
  await work(first);
  const disks = new PossibleDisks(EMPTY_DISK);
  for (const event of first.events) disks.add(event);
  const live = disks.live();
  const disk = new Recorder(live, random, live);
  const left = () => {
    const then = disks.fork();
    for (const event of disk.events) then.add(event);
    return then.least();
  };
  return { disk, left };
}

describe("Directory left by a killed process", () => {
  it("is durable after the next process has written to the log", async () => {
    const { disk, left } = await killedAfter((disk) => {
      disk.makeDirectory(DIRECTORY);
      return Promise.resolve();
    });
    const storage = logOn(disk, {});
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1)]);
    const again = logOn(new Recorder(left(), random), {});
    const { groups } = await again.open({ deployment: DEPLOYMENT });
    assertEquals(groups.map(({ group }) => group), [1]);
    await again.close();
    await storage.close();
  });

  it("is durable after the next process has stored a snapshot in it", async () => {
    const { disk, left } = await killedAfter(async (disk) => {
      const storage = logOn(disk, {});
      await storage.open({ deployment: DEPLOYMENT });
      await storage.write([createGroup(1), append(1, commands(1, 1, 3))]);
      await storage.close();
      disk.makeDirectory(`${DIRECTORY}/snapshots/1`);
    });
    const storage = logOn(disk, {});
    await storage.open({ deployment: DEPLOYMENT });
    const data = new Uint8Array(9);
    const meta = metaAt(2, 1);
    await runStep(storage, { type: "snapshot", group: 1, meta, data });
    const again = logOn(new Recorder(left(), random), {});
    const { groups } = await again.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.snapshot, meta);
    await again.close();
    await storage.close();
  });
});
