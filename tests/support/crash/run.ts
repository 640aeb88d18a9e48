/**
 * Records a run: random steps on a log that is reopened once.
 *
 * @module
 */
import type { Storage } from "../../../src/contracts/storage.ts";
import { DEPLOYMENT } from "../storage/wal/fixtures.ts";
import { purgedMarkers } from "./erasure.ts";
import { type DiskEvent, Recorder } from "./recorder.ts";
import {
  expectedStates,
  openAndDescribe,
  runStep,
  type Step,
  StepDrawer,
} from "./steps.ts";
import { EMPTY_DISK, logOn, type LogOptions } from "./trial.ts";
import { Random } from "../random.ts";

const STEPS_PER_LIFE = 9;
const LIVES = 2;

/** A recorded run. */
export interface RecordedRun {
  readonly events: readonly DiskEvent[];
  /** Expected contents after 0, 1, 2 … steps. */
  readonly states: readonly string[];
  /**
   * Expected contents if a concurrent step had no effect, by its zero-based
   * index.
   */
  readonly without: ReadonlyMap<number, readonly string[]>;
  readonly options: LogOptions;
  /** The data that must be gone once 0, 1, 2 … steps are acknowledged. */
  readonly purged: readonly (readonly string[])[];
}

/** Records the run that belongs to a seed. */
export async function recordRun(seed: number): Promise<RecordedRun> {
  const random = new Random(seed);
  const options: LogOptions = {
    segmentBytes: 300 + random.below(4) * 400,
    tuning: {
      retainSegments: random.chance(0.2) ? 1 : 0,
      retainSnapshots: 1 + random.below(2),
    },
  };
  const run = new Run(random);
  for (let life = 0; life < LIVES; life++) {
    const storage = logOn(run.disk, options);
    await storage.open({ deployment: DEPLOYMENT });
    await run.live(storage);
    await storage.close();
    run.disk.acknowledge(run.steps.length);
  }
  const states = await expectedStates(run.steps);
  await requireSelf(run.disk, options, states.at(-1));
  const without = new Map<number, readonly string[]>();
  for (const [at, until] of run.backgroundSteps) {
    // Compute the contents without the concurrent step `at`. Later steps may
    // depend on its result, so omit the steps that started after its end.
    const steps = run.steps.slice(0, until).toSpliced(at, 1);
    const rest = await expectedStates(steps);
    without.set(at, rest.toSpliced(at, 0, rest[at] ?? ""));
  }
  const purged: string[][] = [];
  for (const count of states.keys()) {
    const markers = purgedMarkers(run.steps, states, count);
    purged.push([...purged.at(-1) ?? [], ...markers]);
  }
  return { events: run.disk.events, states, without, options, purged };
}

/** Runs steps and records which of them were concurrent. */
class Run {
  readonly disk: Recorder;
  readonly steps: Step[] = [];
  /**
   * Maps the index of each concurrent `snapshot` step to the length of `steps`
   * when it ended.
   */
  readonly backgroundSteps: Map<number, number> = new Map();
  readonly #random: Random;
  readonly #drawer: StepDrawer;
  /** Pending calls since the last opening. */
  #calls: Promise<void>[] = [];
  #backgroundCall: Promise<void> = Promise.resolve();
  /** A destroyed group may be created again only after this has resolved. */
  #destroying: Promise<unknown> = Promise.resolve();

  constructor(random: Random) {
    this.#random = random;
    this.#drawer = new StepDrawer(random, {
      snapshots: random.chance(0.8),
      purges: random.chance(0.5),
    });
    this.disk = new Recorder(EMPTY_DISK, random);
  }

  async live(storage: Storage): Promise<void> {
    for (let i = 0; i < STEPS_PER_LIFE; i++) await this.#step(storage);
    await Promise.all([...this.#calls, this.#backgroundCall]);
    this.#calls = [];
  }

  async #step(storage: Storage): Promise<void> {
    const { disk, steps } = this;
    const step = this.#drawer.draw();
    // Only writes may run concurrently with a snapshot that is being stored.
    // All other steps wait for it.
    if (step.type !== "write") await this.#backgroundCall;
    if ("data" in step) {
      // An empty batch flushes all earlier ones, including unsynced ones.
      await Promise.all([...this.#calls, storage.write([])]);
    }
    if (step.type === "write" && step.batch.some(({ create }) => create)) {
      await this.#destroying;
    }
    steps.push(step);
    const count = steps.length;
    const isBackground = step.type === "snapshot" && this.#random.chance(0.6);
    if (isBackground) disk.setBackgroundStep(count - 1);
    disk.submit();
    const isAcknowledged = step.type !== "write" || step.sync;
    const call = runStep(storage, step).then(() => {
      if (isBackground) {
        this.backgroundSteps.set(count - 1, steps.length);
        disk.setBackgroundStep(undefined);
      }
      if (isAcknowledged) disk.acknowledge(count);
    });
    if (isBackground) {
      this.#backgroundCall = call;
      return;
    }
    this.#calls.push(call);
    if (step.type === "destroy") {
      this.#destroying = Promise.all([this.#destroying, call]);
    }
    // A later acknowledgement would count as that of the purge too.
    const mustWait = "data" in step || step.type === "purge";
    if (mustWait || this.#random.chance(0.6)) await call;
  }
}

/** Checks that the in-memory model agrees with the log if there is no crash. */
async function requireSelf(
  disk: Recorder,
  options: LogOptions,
  wanted: string | undefined,
): Promise<void> {
  const copy = new Recorder(disk.image(), new Random(0));
  const state = await openAndDescribe(logOn(copy, options));
  if (state === wanted) return;
  throw new Error(
    `Cannot test crashes: without a crash, the log contains ${state}, expected ${wanted}`,
  );
}
