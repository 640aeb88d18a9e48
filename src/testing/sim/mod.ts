/**
 * A deterministic simulator of whole clusters. It tests Balsa and the state
 * machines of its users.
 *
 * The same seed gives the same run on every runtime. Time is virtual, and the
 * seed determines the behaviour of the network, disks, clocks and clients, and
 * all faults. Checkers examine every member after every step. At the end, the
 * faults stop, and the cluster must recover within a limit.
 *
 * @module
 */
export {
  checkLinearizable,
  DEFAULT_STEP_LIMIT,
  type Linearizability,
  type SequentialModel,
  type TimedOperation,
} from "./checks/linearizability.ts";
export {
  addMarks,
  type Mark,
  type MarkCounts,
  MARKS,
  noMarks,
} from "./base/marks.ts";
export { drawOptions } from "./options/draw_options.ts";
export type * from "./options/options.ts";
export { overridden } from "./options/overrides.ts";
export type {
  DiskContent,
  DiskContentParts,
  NewDiskContent,
  PendingOperation,
} from "./platform/disk_content.ts";
export { SimRandom } from "./base/prng.ts";
export { shrink, type ShrinkOptions, type Shrunk } from "./shrink.ts";
export {
  type SimFailure,
  type SimResult,
  simulate,
  type SimulateOptions,
} from "./simulate.ts";
export type {
  HistoryEntry,
  MachineDisk,
  MachineOwner,
  Operation,
  Outcome,
  Workload,
} from "./base/workload.ts";
export type { MemberState, SimParts, TraceLine } from "./simulation.ts";
export type { Happening } from "./base/virtual_time.ts";
export {
  recordTrace,
  type Replay,
  replayTrace,
  TRACE_VERSION,
  type TraceDifference,
} from "./trace.ts";
export { type ReplayedRecording, replayRecording } from "./recording.ts";
export type { RecordedMember } from "../../host/engine/recorder.ts";
export type { CheckName, FailureKind } from "./base/violation.ts";
export { Violation } from "./base/violation.ts";
export type { SimHooks } from "./world/member.ts";
export type * from "../../core/mod.ts";
export type * from "../../contracts/state_machine.ts";
