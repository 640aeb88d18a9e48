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
 * are cloned, and arrive in order and in a later macrotask. A job runs only when
 * its time is over, so a worker stops with the process that owns the clock.
 *
 * @param costOf The virtual duration of a job, which may be `Infinity`, or the
 * error with which the worker dies instead.
 */
export function inlineWorkers(
  clock: Clock,
  costOf: (job: Job) => number | Error = () => 0,
): StartWorker {
  const wait = (ms: number) =>
    new Promise<void>((resolve) => {
      if (ms === 0) clock.schedule(resolve);
      else if (ms < Infinity) clock.setTimer(resolve, ms);
    });
  return (options) => {
    let leftMs = 0;
    // Each reading of the clock uses up half of the time that the job has left.
    const opening = Engine.open(options, () => clock.now() - (leftMs /= 2));
    const worker = new EventEmitter();
    let lastJob = Promise.resolve();
    let isTerminated = false;
    const run = async (job: Job) => {
      if (isTerminated) return;
      const cost = costOf(job);
      await wait(leftMs = cost instanceof Error ? 0 : cost);
      if (isTerminated) return;
      if (cost instanceof Error) worker.emit("error", cost);
      else worker.emit("message", structuredClone(await runJob(opening, job)));
    };
    return Object.assign(worker, {
      postMessage(message: Job) {
        const job = structuredClone(message);
        lastJob = lastJob.then(() => run(job));
      },
      terminate() {
        isTerminated = true;
        return runJob(opening, ["disconnect"]);
      },
    });
  };
}
