/**
 * Runs groups in worker threads, so that they use several cores. The main
 * thread starts a {@linkcode WorkerHost}, and each worker calls
 * {@linkcode runWorker}. See `docs/guides/hosts.md`.
 *
 * This entry point is **experimental**: its API may change in any release. Its
 * stored data and backups open in every later release.
 *
 * @example A key-value store in a worker thread
 * ```ts
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 * import { runWorker, WorkerHost } from "@balsa/raft/workers";
 * import assert from "node:assert/strict";
 * import { isMainThread, Worker } from "node:worker_threads";
 *
 * const machines = { kv: () => new KvMachine() };
 *
 * if (isMainThread) {
 *   await using host = await WorkerHost.start<typeof machines>({
 *     deployment: "shop",
 *     address: "host-1:1",
 *     workers: 1,
 *     // In a real program, the worker is a file of its own.
 *     newWorker: () => new Worker(new URL(import.meta.url)),
 *     transport: new MemoryNetwork().transport(),
 *   });
 *   const members = [{ id: 1, address: host.address }];
 *   const kv = await host.startGroup({ group: 1, id: 1, members, machine: "kv" });
 *   const value = new TextEncoder().encode("hello");
 *   const { result } = await kv.propose({ type: "put", key: "a", value });
 *   assert.deepEqual(result, { type: "put", revision: 1 });
 * } else {
 *   runWorker({
 *     machines,
 *     storage: () => new MemoryStorage(),
 *     transport: () => new MemoryNetwork().transport(),
 *   });
 * }
 * ```
 *
 * @experimental
 * @module
 */
export { WorkerHost, type WorkerHostOptions } from "./worker_host.ts";
export {
  runWorker,
  type WorkerGroupOptions,
  type WorkerOptions,
} from "./worker.ts";
