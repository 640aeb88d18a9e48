/**
 * The program of a worker thread. `deno task fix` bundles it into
 * `thread_source.ts`, so that a bundle or an executable needs no second file.
 *
 * @module
 */
import { parentPort, workerData } from "node:worker_threads";
import { noop } from "../util/tasks.ts";
import { Engine, type Job, runJob } from "./engine.ts";

const opening = Engine.open(workerData, () => performance.now());
// Each job reports the failure.
opening.catch(noop);
let lastJob = Promise.resolve();
parentPort?.on("message", (job: Job) => {
  lastJob = lastJob.then(async () =>
    parentPort?.postMessage(await runJob(opening, job))
  );
});
