/**
 * Tools for the tests of your program.
 *
 * - {@linkcode startTestCluster} runs a cluster in one process, with a clock that
 *   the test controls. It is built from {@linkcode MemoryStorage} and
 *   {@linkcode MemoryNetwork}, which need no disks and sockets.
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
 * @example The state survives a failover
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { startTestCluster } from "@balsa/raft/testing";
 * import { assertEquals } from "@std/assert";
 *
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { increment: { run: (state) => ++state.total } },
 * });
 * await using cluster = await startTestCluster(newCounter);
 * const first = await cluster.leader();
 * await first.commands.increment();
 * await cluster.crash(first.id);
 * const second = await cluster.leader();
 * assertEquals(await second.commands.increment(), 2);
 * ```
 *
 * @module
 */

// A cluster in memory
export {
  startTestCluster,
  type TestCluster,
  type TestClusterOptions,
} from "./test_cluster.ts";
export {
  type CrashOptions,
  MemoryStorage,
  type MemoryStorageOptions,
} from "../../storage/memory.ts";
export {
  type MemoryFaults,
  MemoryNetwork,
  type MemoryNetworkOptions,
  type MemoryTransportOptions,
} from "../../transports/memory.ts";
export type { RecordedMember } from "../host/engine/flight_recorder.ts";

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
  type SimFailure,
  type SimResult,
  simulate,
  type SimulateOptions,
} from "./sim/simulate.ts";
export type {
  ClientOptions,
  ClockOptions,
  DiskOptions,
  FaultOptions,
  HostOptions,
  LimitOptions,
  MemberFlags,
  NetworkOptions,
  ProtocolOptions,
  SessionOptions,
  SimOptions,
  SimOverrides,
  SnapshotOptions,
} from "./sim/options/options.ts";
export type {
  HistoryEntry,
  MachineDisk,
  MachineOwner,
  Operation,
  Outcome,
  Workload,
} from "./sim/base/workload.ts";
export { SimRandom } from "./sim/base/prng.ts";
export { shrink, type ShrinkOptions, type Shrunk } from "./sim/shrink.ts";
export {
  checkLinearizable,
  type Linearizability,
  type SequentialModel,
  type TimedOperation,
} from "./sim/checks/linearizability.ts";
export {
  recordTrace,
  type Replay,
  replayTrace,
  type TraceDifference,
} from "./sim/trace.ts";
export { type ReplayedRecording, replayRecording } from "./sim/recording.ts";
export { MARKS } from "./sim/base/marks.ts";
export type { CheckName, FailureKind } from "./sim/base/violation.ts";
export type { Happening } from "./sim/base/virtual_time.ts";
export type { MemberState, TraceLine } from "./sim/world/world.ts";
