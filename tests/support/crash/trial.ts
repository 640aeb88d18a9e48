/**
 * Opens a disk after a crash and checks its contents.
 *
 * @module
 */
import { crc32 } from "node:zlib";
import type { WalStorageOptions } from "../../../storage/wal/mod.ts";
import { createWal, type WalStorage } from "../../../storage/wal/wal.ts";
import { DEPLOYMENT, DIRECTORY, STORAGE_ID } from "../storage/wal/fixtures.ts";
import { requireErased } from "./erasure.ts";
import { PossibleDisks } from "./possible_disks.ts";
import { type Image, Recorder } from "./recorder.ts";
import {
  afterNext,
  afterSnapshot,
  nextBatch,
  nextSnapshot,
} from "./second_life.ts";
import { describe, openAndDescribe, runStep } from "./steps.ts";
import type { Random } from "../random.ts";

/** Options for the logs of a run. */
export type LogOptions = Pick<
  WalStorageOptions,
  "segmentBytes" | "tuning"
>;

/**
 * The allowed contents of a disk: any of the `states` from position `from` to
 * position `through`.
 */
export interface Wanted {
  readonly states: readonly string[];
  readonly from: number;
  readonly through: number;
  /**
   * Also allowed: the same states without the effect of a step that was still
   * running.
   */
  readonly others?: readonly string[] | undefined;
  /** The markers that no file may contain. */
  readonly purged?: readonly string[] | undefined;
}

/** An empty disk, on which only the directories above the log exist. */
export const EMPTY_DISK: Image = { files: new Map(), folders: new Set() };

/** Creates a log on a recorded disk. */
export function logOn(disk: Recorder, options: LogOptions): WalStorage {
  return createWal({
    ...options,
    directory: DIRECTORY,
    fileSystem: disk,
    storageId: STORAGE_ID,
  });
}

/** Returns a string that identifies the content of a disk. */
export function fingerprint({ files, folders }: Image): string {
  let [one, two] = [0, 1];
  const paths = [...files.keys()].sort();
  for (const path of paths) {
    const content = files.get(path) ?? new Uint8Array(0);
    one = crc32(content, crc32(path, one));
    two = crc32(content, crc32(`${path}:${content.length}`, two));
  }
  return `${folders.size}/${one}/${two}`;
}

interface Setting {
  readonly options: LogOptions;
  readonly random: Random;
}

/**
 * Opens a disk, checks that it contains one of the expected states, and
 * continues to use it. Then simulates a power loss at a random moment and
 * checks the disk again.
 *
 * @throws {Error} If the contents are not as expected, or opening fails.
 */
export async function checkRecovery(
  image: Image,
  wanted: Wanted,
  setting: Setting,
): Promise<void> {
  requireErased(image.files, wanted.purged ?? []);
  const disk = new Recorder(image, setting.random);
  await recoverAndContinue(disk, new PossibleDisks(image), wanted, setting);
}

/**
 * Like {@linkcode checkRecovery}, but only the process was killed and the
 * machine still runs. Everything that the next process has reported must
 * survive a later power loss (H45).
 *
 * @throws {Error} If the contents are not as expected, or opening fails.
 */
export async function checkRecoveryAfterKill(
  disks: PossibleDisks,
  wanted: Wanted,
  setting: Setting,
): Promise<void> {
  const live = disks.live();
  const disk = new Recorder(live, setting.random, live);
  await recoverAndContinue(disk, disks.fork(), wanted, setting);
}

/**
 * Performs the checks of {@linkcode checkRecovery} on `disk`. `left` contains
 * the possible states of this disk after a power loss.
 */
async function recoverAndContinue(
  disk: Recorder,
  left: PossibleDisks,
  wanted: Wanted,
  setting: Setting,
): Promise<void> {
  const { options, random } = setting;
  const storage = logOn(disk, options);
  const opened = await storage.open({ deployment: DEPLOYMENT });
  const told = disk.events.length;
  const snapshot = nextSnapshot(opened);
  let state: string;
  try {
    state = await describe(storage, opened);
    requireState(state, wanted);
    disk.submit();
    await storage.write(nextBatch(opened));
    disk.acknowledge(1);
    disk.submit();
    if (snapshot !== undefined) await runStep(storage, snapshot);
    disk.acknowledge(2);
  } finally {
    await storage.close();
  }
  const until = random.below(disk.events.length + 1);
  for (const event of disk.events.slice(0, until)) left.add(event);
  const image = random.chance(0.5) ? left.least() : left.any(random);
  const found = await openAndDescribe(
    logOn(new Recorder(image, random), options),
  );
  if (until < told) return requireState(found, wanted);
  const { submitted, acked } = left.marks;
  const next = afterNext(state);
  const states = [state, next, afterSnapshot(next, snapshot)];
  requireState(found, { states, from: acked, through: submitted });
}

function requireState(
  state: string,
  { states, from, through, others = [] }: Wanted,
): void {
  if (states.slice(from, through + 1).includes(state)) return;
  if (others.slice(from, through + 1).includes(state)) return;
  const known = states.indexOf(state);
  throw new Error(
    known >= 0
      ? `the disk contains the state after step ${known}, expected step ${from} to ${through}`
      : `the disk contains no state of the run, expected step ${from} to ${through}: found ${state}, expected ${
        states[through]
      }`,
  );
}
