/**
 * Runs groups in several threads, so that they use several cores.
 *
 * @module
 */
export { WorkerHost, type WorkerHostOptions } from "./worker_host.ts";
export {
  runWorker,
  type WorkerGroupOptions,
  type WorkerOptions,
} from "./worker.ts";
