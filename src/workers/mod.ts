/**
 * Runs groups in worker threads, so that they use several cores. The main
 * thread starts a {@linkcode WorkerHost}, and each worker calls
 * {@linkcode runWorker}. See `docs/guides/multi-raft.md`.
 *
 * @example A key-value store in a worker thread
 * ```ts
 * import type { KvMachine } from "@balsa/raft/machines/kv";
 * import { MemoryNetwork } from "@balsa/raft/testing";
 * import { WorkerHost } from "@balsa/raft/workers";
 * import { assertEquals } from "@std/assert";
 *
 * // In a real program, the worker is a file of its own.
 * const worker = URL.createObjectURL(new Blob([`
 *   import { KvMachine } from "@balsa/raft/machines/kv";
 *   import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 *   import { runWorker } from "@balsa/raft/workers";
 *
 *   runWorker({
 *     machines: { kv: () => new KvMachine() },
 *     storage: () => new MemoryStorage(),
 *     transport: () => new MemoryNetwork().transport(),
 *   });
 * `], { type: "text/javascript" }));
 *
 * const host = await WorkerHost.start<{ kv: () => KvMachine }>({
 *   deployment: "shop",
 *   address: "host-1:1",
 *   workers: 1,
 *   newWorker: () => new Worker(worker, { type: "module" }),
 *   transport: new MemoryNetwork().transport(),
 * });
 * const members = [{ id: 1, address: host.address }];
 * const kv = await host.startGroup({ group: 1, id: 1, members, machine: "kv" });
 * const value = new TextEncoder().encode("hello");
 * const { result } = await kv.propose({ type: "put", key: "a", value });
 * assertEquals(result, { type: "put", revision: 1 });
 * await host.stop();
 * ```
 *
 * @module
 */
export { WorkerHost, type WorkerHostOptions } from "./worker_host.ts";
export {
  runWorker,
  type WorkerGroupOptions,
  type WorkerOptions,
} from "./worker.ts";
