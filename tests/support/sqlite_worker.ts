/**
 * Stands in for SQLite's worker threads where time is virtual.
 *
 * @module
 */
import { EventEmitter } from "node:events";
import { Engine, type Job, runJob } from "../../src/sqlite/engine.ts";
import type { StartWorker } from "../../src/sqlite/thread.ts";
import type { Clock } from "../../src/util/clock.ts";

/**
 * Returns workers that run in this thread. As with real ones, jobs and results
 * are cloned, and arrive in order and in a later macrotask.
 *
 * @param costOf The virtual duration of a job, which may be `Infinity`.
 */
export function inlineWorkers(
  clock: Clock,
  costOf: (job: Job) => number = () => 0,
): StartWorker {
  const wait = (ms: number) =>
    new Promise<void>((resolve) => {
      if (ms === 0) clock.schedule(resolve);
      else if (ms < Infinity) clock.setTimer(resolve, ms);
    });
  return (options) => {
    const opening = Engine.open(options, () => clock.now());
    const worker = new EventEmitter();
    let lastJob = Promise.resolve();
    let isTerminated = false;
    return Object.assign(worker, {
      postMessage(message: Job) {
        const job = structuredClone(message);
        lastJob = lastJob.then(async () => {
          if (isTerminated) return;
          const outcome = await runJob(opening, job);
          await wait(costOf(job));
          if (!isTerminated) worker.emit("message", structuredClone(outcome));
        });
      },
      terminate() {
        isTerminated = true;
        return runJob(opening, ["disconnect"]);
      },
    });
  };
}
