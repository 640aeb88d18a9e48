/**
 * Tools for the tests of your program.
 *
 * - {@linkcode MemoryStorage} and {@linkcode MemoryNetwork} run a cluster in one
 *   process, without disks and sockets.
 * - {@linkcode machineCases}, {@linkcode storageCases} and
 *   {@linkcode transportCases} return the rules of a contract as test cases. Run
 *   them on your own implementation with any test runner.
 * - {@linkcode simulate} runs your state machine in a deterministic simulation
 *   of whole clusters. The same seed gives the same run on every runtime. Time
 *   is virtual, and the seed determines the behaviour of the network, disks,
 *   clocks and clients, and all faults. Checkers examine every member after
 *   every step. At the end, the faults stop, and the cluster must recover within
 *   a limit.
 *
 * @module
 */

// A cluster in memory
export {
  MemoryStorage,
  type MemoryStorageOptions,
} from "../../storage/memory.ts";
export {
  MemoryNetwork,
  type MemoryNetworkOptions,
} from "../../transports/memory.ts";

// Contract suites
export {
  machineCases,
  type MachineSuiteOptions,
} from "./suites/machine_suite.ts";
export {
  storageCases,
  type StorageSuiteOptions,
} from "./suites/storage_suite.ts";
export type { StorageUnderTest } from "./suites/storage_bench.ts";
export { transportCases } from "./suites/transport_suite.ts";
export type {
  RawPeer,
  TransportSetup,
  TransportSuiteOptions,
} from "./suites/transport_host.ts";
export type { TestCase } from "./suites/test_case.ts";

// The simulator
export {
  type SimResult,
  simulate,
  type SimulateOptions,
} from "./sim/simulate.ts";
export type { SimOverrides } from "./sim/options/options.ts";
export type {
  HistoryEntry,
  MachineDisk,
  Operation,
  Workload,
} from "./sim/base/workload.ts";
export { SimRandom } from "./sim/base/prng.ts";
export { shrink, type ShrinkOptions } from "./sim/shrink.ts";
export {
  checkLinearizable,
  type SequentialModel,
  type TimedOperation,
} from "./sim/checks/linearizability.ts";
export { recordTrace, replayTrace } from "./sim/trace.ts";
export { replayRecording } from "./sim/recording.ts";
export { MARKS } from "./sim/base/marks.ts";
