/**
 * The worker threads of the scenario `sqlite`, and their faults: slow and endless
 * jobs, deaths, and damage to the scratch copy.
 *
 * @module
 */
import { readFileSync, writeFileSync } from "node:fs";
import type { SimRandom } from "../../../src/simulator/base/prng.ts";
import type { EngineOptions, Job } from "../../../src/sqlite/engine.ts";
import type { StartWorker } from "../../../src/sqlite/thread.ts";
import { inlineWorkers } from "../sqlite_worker.ts";
import type { Deployment, Server } from "./scenarios/deployment.ts";
import { BROKEN_SEAL, SEAL } from "./sqlite_bank.ts";

/** The jobs that run the application's SQL. Only these can be endless. */
const SQL_JOBS: readonly Job[0][] = [
  "query",
  "write",
  "writeForwarded",
  "run",
  "migrate",
  "vacuum",
];

/** The chance of each fault per job, at a severity of 1. */
const RATES = { damage: 0.03, slow: 0.01, endless: 0.004, death: 0.002 };

/** What has happened to one worker. */
interface WorkerState extends EngineOptions {
  lastJob?: Job[0];
  /** The last job that has run the application's SQL. */
  lastSql?: Job[0];
  isEndless?: boolean;
  isDamaged?: boolean | undefined;
}

export class SimThreads {
  readonly #deployment: Deployment;
  readonly #reached: Set<string>;
  readonly #random: SimRandom;
  readonly #severity: number;

  constructor(deployment: Deployment, reached: Set<string>) {
    this.#deployment = deployment;
    this.#reached = reached;
    this.#random = deployment.random.fork("threads");
    this.#severity = this.#random.pick([0, 1, 1, 3]);
  }

  /** Returns the workers of the server's current process. */
  of({ process }: Server): StartWorker {
    return (options) => {
      const state: WorkerState = { ...options };
      const start = inlineWorkers(process, (job) => this.#draw(job, state));
      const worker = start(options);
      const { terminate } = worker;
      worker.terminate = () => {
        if (!process.isOver) this.#markEnd(state);
        return terminate();
      };
      return worker;
    };
  }

  #draw([method]: Job, state: WorkerState): number | Error {
    const random = this.#random;
    const severity = this.#deployment.isCalm ? 0 : this.#severity;
    const draws = (fault: keyof typeof RATES, weight = 1) =>
      random.chance(RATES[fault] * severity * weight);
    const { mode, path } = state;
    // A reader gets far fewer jobs than a writer.
    const weight = mode === "read" ? 4 : 1;
    state.lastJob = method;
    if (draws("death", weight)) {
      this.#reached.add(`${mode} thread dies`);
      state.isDamaged = false;
      return new Error("The worker has run out of memory");
    }
    if (SQL_JOBS.includes(method)) {
      state.lastSql = method;
      state.isEndless = draws("endless", weight);
      if (state.isEndless) return Infinity;
      const isIsolated = method === "migrate" || method === "vacuum";
      if (mode === "write" && draws("damage", isIsolated ? 8 : 1)) {
        state.isDamaged = breakSeal(path, random) || state.isDamaged;
      }
    }
    if (draws("slow", weight)) {
      this.#reached.add(`slow ${mode} job`);
      return random.between(1_000, 4_000);
    }
    return random.chance(0.1) ? random.between(1, 60) : 0;
  }

  #markEnd({ isDamaged, isEndless, lastJob, lastSql, mode }: WorkerState) {
    if (isEndless) this.#reached.add(`endless ${mode} job stopped`);
    else if (isDamaged && lastJob === "listChanges") {
      this.#reached.add(`damage found after ${lastSql}`);
    }
  }
}

/**
 * Changes one byte of a seal. A round checks only the blocks that it changes, and
 * no answer depends on a seal, so this damage is harmless unless it spreads.
 */
function breakSeal(path: string, random: SimRandom): boolean {
  const content = readFileSync(path);
  const seals = [...content.toString("latin1").matchAll(RegExp(SEAL, "g"))];
  if (seals.length === 0) return false;
  content.write(BROKEN_SEAL, random.pick(seals).index);
  writeFileSync(path, content, { flag: "r+" });
  return true;
}
