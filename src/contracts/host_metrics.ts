/**
 * The interface between a host and its metrics. `RaftMetrics` in
 * `@balsa/raft/metrics` implements it.
 *
 * @module
 */
import type { GroupId } from "../core/types.ts";
import type { GroupEvent, GroupStatus } from "./status.ts";
import type { Problem } from "./problems.ts";
import { findProblemList, type ProblemList } from "./problem_list.ts";

/** A group whose state and events are measured. */
export interface MeasuredGroup {
  /** Number of the group. */
  readonly group: GroupId;
  /**
   * Number of pending calls.
   *
   * @ignore
   */
  readonly pendingCount: number;
  /** Returns the current status of this host's member. */
  status(): GroupStatus;
  /** Returns the current problems of the member and its host. */
  problems(): readonly Problem[];
  /** Returns the events of this host's member until it stops. */
  events(): AsyncIterable<GroupEvent>;
}

/** A member's key for {@linkcode LastBackup}, which keeps it out of the public API. */
export const LAST_BACKUP: unique symbol = Symbol.for("@balsa/raft/last-backup");

/** Written by the backup schedules, and read by the metrics. */
export interface LastBackup {
  /** Wall-clock time, or 0 if the member knows of no backup. */
  atMs: number;
}

/** Returns `undefined` for an application's stand-in for a member. */
export function findLastBackup(member: object): LastBackup | undefined {
  return (member as { [LAST_BACKUP]?: LastBackup })[LAST_BACKUP];
}

/** A member's key for {@linkcode MeasuredHost}, which keeps it out of the public API. */
export const MEASURED_HOST: unique symbol = Symbol.for(
  "@balsa/raft/measured-host",
);

/** What all members of a host have in common. */
export interface MeasuredHost {
  /** See `GroupDirectory`. */
  readonly directory: {
    isHidden(group: GroupId): boolean;
    selectorOf(group: GroupId): string;
  };
  readonly memory: {
    readonly usedBytes: number;
    /** Number of members that the quota limits. */
    readonly sharerCount: number;
    readonly maxBytes: number;
  };
  readonly problems: Pick<ProblemList, "review">;
}

/**
 * Returns a member's host, or `undefined` if the member runs in another thread.
 */
export function findHost(member: object): MeasuredHost | undefined {
  return (member as { [MEASURED_HOST]?: MeasuredHost })[MEASURED_HOST];
}

/**
 * Returns a member's problems without the host-wide ones. Finding the host-wide
 * problems can visit every group, so doing it for each group takes quadratic
 * time.
 */
export function ownProblems(
  member: Pick<MeasuredGroup, "problems">,
): readonly Problem[] {
  const list = findHost(member) && findProblemList(member);
  return list?.review() ?? member.problems();
}

/** Returns the size of a state, or an estimate if its machine does not count it. */
export function sizeOf(status: GroupStatus): number {
  return status.stateBytes ?? status.snapshotBytes + status.logBytes;
}

/** A proposal whose progress is measured. */
export interface MeasuredWrite {
  /**
   * Called when the command reaches a stage. `stored` and `committed` can come
   * in any order, and `stored` can come after {@linkcode ended}. Stages that
   * this member does not notice are left out.
   *
   * - `appended`: a leader has the command in its log. If another leader
   *   replaces the entry, the command is proposed again, and the stages begin
   *   again.
   * - `stored`: the command is on the disk of this member.
   * - `committed`: the command is on the disks of a quorum.
   */
  reached(stage: "appended" | "stored" | "committed"): void;
  /** Called when the caller gets the result, or the error. */
  ended(error?: unknown): void;
}

/**
 * Receives a host's measurements. The methods run on the host's hot path, so
 * they must be fast and must not throw.
 */
export interface HostMetrics {
  /** A member of this group has started on the host. */
  add(group: MeasuredGroup): void;
  /**
   * Called for each proposal, with the name of its command if the machine defines
   * one. Returns `null` if it should not be measured.
   */
  startWrite(group: GroupId, name?: string): MeasuredWrite | null;
  /** Like `startWrite`, for a query, which has no stages. */
  startRead?(group: GroupId, name?: string): MeasuredWrite | null;
  /** A proposal or a read has succeeded after `ms` milliseconds. */
  succeeded?(call: "write" | "read", ms: number): void;
  /** A proposal or a read has failed. */
  failed(call: "write" | "read", error: unknown): void;
  /**
   * This host refused a connection or ignored a message. `ownConnection` means
   * that an outgoing connection failed: the peer refused it or had no trusted
   * certificate.
   */
  refused(
    what: "connection" | "message" | "ownConnection",
    reason: string,
  ): void;
  /** A write became durable after `ms` milliseconds. */
  wrote(ms: number): void;
  /** The host's timer fired `lateMs` milliseconds late. */
  ticked(lateMs: number): void;
}

/** Returns metrics that pass each measurement on to both arguments. */
export function combineMetrics(
  first: Partial<HostMetrics>,
  second: Partial<HostMetrics>,
): HostMetrics {
  const both = [first, second];
  const start =
    (hook: "startRead" | "startWrite"): HostMetrics["startWrite"] =>
    (group, name) => {
      const one = first[hook]?.(group, name) ?? null;
      const other = second[hook]?.(group, name) ?? null;
      if (one === null || other === null) return one ?? other;
      return {
        reached: (stage) => [one, other].forEach((call) => call.reached(stage)),
        ended: (error) => [one, other].forEach((call) => call.ended(error)),
      };
    };
  return {
    add: (group) => both.forEach((one) => one.add?.(group)),
    succeeded: (call, ms) => both.forEach((one) => one.succeeded?.(call, ms)),
    failed: (call, error) => both.forEach((one) => one.failed?.(call, error)),
    refused: (what, why) => both.forEach((one) => one.refused?.(what, why)),
    wrote: (ms) => both.forEach((one) => one.wrote?.(ms)),
    ticked: (lateMs) => both.forEach((one) => one.ticked?.(lateMs)),
    startWrite: start("startWrite"),
    startRead: start("startRead"),
  };
}
