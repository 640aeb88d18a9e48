/**
 * Records runs, and tests every disk that a crash at any moment of a run can
 * leave.
 *
 * @module
 */
import { PossibleDisks } from "./possible_disks.ts";
import type { DiskEvent } from "./recorder.ts";
import { recordRun } from "./run.ts";
import {
  checkRecovery,
  checkRecoveryAfterKill,
  EMPTY_DISK,
  fingerprint,
} from "./trial.ts";
import { Random } from "../random.ts";

const DISKS_PER_MOMENT = 40;

/**
 * An operation that the disk acknowledges but skips. This mimics a missing
 * flush in the log, which the campaign must detect.
 */
export type DiskLie = "sync" | "syncDirectory";

/**
 * Takes the place of an ignored event, so that later events keep their numbers.
 */
const NO_EVENT: DiskEvent = { type: "syncDirectory", folder: "", from: 0 };

/** The result of a campaign. */
export interface CampaignReport {
  /**
   * Number of distinct crash states tested, counting power losses and killed
   * processes.
   */
  readonly states: number;
  readonly runs: number;
  readonly failures: readonly CrashFailure[];
}

/** A disk on which the log did not recover as expected. */
export interface CrashFailure {
  readonly seed: number;
  /** Number of events before the crash. */
  readonly moment: number;
  readonly error: unknown;
}

/** Options of a campaign. */
export interface CampaignOptions {
  readonly seed: number;
  readonly states: number;
  /**
   * Maximum number of disks to sample at each moment of a run.
   *
   * @default 40
   */
  readonly disksPerMoment?: number | undefined;
  /**
   * Fraction of events, chosen at random, after which a crash is tested.
   *
   * @default 1
   */
  readonly momentShare?: number | undefined;
  /** An operation that the disk reports as done but does not perform. */
  readonly lie?: DiskLie | undefined;
  /** Called after each run. */
  readonly onRun?: ((report: CampaignReport) => void) | undefined;
}

/** Tests `options.states` crash states, from runs with consecutive seeds. */
export async function runCampaign(
  options: CampaignOptions,
): Promise<CampaignReport> {
  const failures: CrashFailure[] = [];
  let states = 0;
  let runs = 0;
  while (states < options.states) {
    const seed = options.seed + runs++;
    const limit = options.states - states;
    const found = await tryRun({ ...options, seed, states: limit });
    states += found.states;
    failures.push(...found.failures);
    options.onRun?.({ states, runs, failures });
  }
  return { states, runs, failures };
}

/** Tests the disks of one run. */
async function tryRun(options: CampaignOptions): Promise<CampaignReport> {
  const { seed, lie } = options;
  const run = await recordRun(seed);
  const random = new Random(seed ^ 0x5eed);
  const disks = new PossibleDisks(EMPTY_DISK);
  const failures: CrashFailure[] = [];
  const seen = new Set<string>();
  for (const [moment, event] of run.events.entries()) {
    if (seen.size >= options.states) break;
    disks.add(event.type === lie ? NO_EVENT : event);
    if (!random.chance(options.momentShare ?? 1)) continue;
    const { submitted, acked, backgroundStep } = disks.marks;
    const wanted = {
      ...{ states: run.states, from: acked, through: submitted },
      others: backgroundStep === undefined
        ? undefined
        : run.without.get(backgroundStep),
      purged: run.purged[acked],
    };
    const attempt = async (trial: Promise<void>) => {
      try {
        await trial;
      } catch (error) {
        failures.push({ seed, moment, error });
      }
    };
    const setting = { options: run.options, random };
    seen.add(`killed at ${moment}`);
    await attempt(checkRecoveryAfterKill(disks, wanted, setting));
    const perMoment = options.disksPerMoment ?? DISKS_PER_MOMENT;
    for (const image of disks.images(perMoment, random)) {
      const key = [fingerprint(image), acked, submitted, backgroundStep].join(
        "/",
      );
      if (seen.has(key) || seen.size >= options.states) continue;
      seen.add(key);
      await attempt(checkRecovery(image, wanted, setting));
    }
  }
  return { states: seen.size, runs: 1, failures };
}
