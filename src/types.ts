/**
 * Types of the parameters and results of the functions in `@balsa/raft`. Import
 * them if you write a wrapper for such a function. You do not need them to call
 * the function.
 *
 * @module
 */
export type { BackupManifest } from "./codec/backup_format.ts";
export type { BackupContents } from "./codec/backup_set.ts";
export type {
  CheckedOutcome,
  MachineDefinition,
  NextState,
  ResultOf,
} from "./machines/define_machine.ts";
export type { RaftErrorOptions } from "./contracts/errors.ts";
export type { AutopilotGroup } from "./host/autopilot.ts";
export type { NewMember } from "./host/calls/membership_change.ts";
export type { MembershipOutcome } from "./host/calls/memberships.ts";
export type { SessionProposeOptions } from "./host/calls/session.ts";
export type { LeaderWork } from "./host/calls/while_leading.ts";
export type { Clock } from "./util/clock.ts";
export type { CoreOptions, ReadConsistency } from "./host/options.ts";
export type { GroupOf } from "./host/raft_group.ts";
export type { DestroyOptions } from "./host/raft_host.ts";
export type { GroupBackup } from "./host/snapshots/backup.ts";
export type { SessionLimitOptions } from "./rsm/limits.ts";
export type {
  StandardIssue,
  StandardResult,
} from "./contracts/state_machine.ts";
export type {
  Explanation,
  IgnoredReason,
  ProgressState,
} from "./contracts/status.ts";
