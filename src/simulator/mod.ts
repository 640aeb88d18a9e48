/**
 * {@linkcode simulate} runs your state machine in a deterministic simulation of
 * whole clusters. The same seed gives the same run on every runtime. Time is
 * virtual, and the seed determines the behaviour of the network, disks, clocks
 * and clients, and all faults. Checkers examine every member after every step.
 * At the end, the faults stop, and the cluster must recover within a limit.
 *
 * @module
 */
export {
  type SimFailure,
  type SimResult,
  simulate,
  type SimulateOptions,
} from "./simulate.ts";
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
} from "./options/options.ts";
export type {
  HistoryEntry,
  MachineDisk,
  MachineOwner,
  Operation,
  Outcome,
  Workload,
} from "./base/workload.ts";
export { SimRandom } from "./base/prng.ts";
export { shrink, type ShrinkOptions, type Shrunk } from "./shrink.ts";
export {
  checkLinearizable,
  type Linearizability,
  type SequentialModel,
  type TimedOperation,
} from "./checks/linearizability.ts";
export {
  recordTrace,
  type Replay,
  replayTrace,
  type TraceDifference,
} from "./trace.ts";
export { MARKS } from "./base/marks.ts";
export type { CheckName, FailureKind } from "./base/violation.ts";
export type { Happening } from "./base/virtual_time.ts";
export type { MemberState, TraceLine } from "./world/world.ts";
