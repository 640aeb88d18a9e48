/**
 * The metrics for which each group has time series of its own.
 *
 * @module
 */
import {
  findLastBackup,
  type MeasuredGroup,
} from "../contracts/host_metrics.ts";
import type { GroupStatus, MemberStatus } from "../contracts/status.ts";
import type { Role } from "../core/types.ts";
import { type Labels, type Metric, type Series, toSeries } from "./text.ts";

export const ROLES: readonly Role[] = [
  "follower",
  "preCandidate",
  "candidate",
  "leader",
];
const STATES = ["probe", "replicate", "snapshot"] as const;

type ReadMetric = (
  status: GroupStatus,
  group: MeasuredGroup,
) => number | null | Series;

/** The fields of a status that are metrics as they are. */
type StatusField =
  | "term"
  | Extract<keyof GroupStatus, `${string}${"Index" | "Bytes"}`>;

/** A metric of a group: its name, its description and its values. */
type Gauge = readonly [
  name: string,
  help: string,
  read: ReadMetric | StatusField,
];

const GAUGES: readonly Gauge[] = [
  [
    "role",
    "1 for the member's current role, otherwise 0.",
    ({ role }) => stateSet({ role }, ROLES),
  ],
  ["term", "Current term.", "term"],
  [
    "leader_id",
    "ID of the leader, or 0 if none is known.",
    ({ leader }) => leader ?? 0,
  ],
  [
    "ready",
    "1 if the member serves calls, however busy it is.",
    // A fenced group is never ready. Count it as ready here, because the
    // problem `groupMoving` already reports it.
    ({ fenced, leader, ready }) => ready || fenced && leader !== null ? 1 : 0,
  ],
  [
    "stale_seconds",
    "Upper bound on how stale the member's state is.",
    ({ staleMs }) => toSeconds(staleMs),
  ],
  [
    "pending_calls",
    "Calls waiting for a result.",
    (_, { pendingCount }) => pendingCount,
  ],
  ["first_index", "First entry in the log.", "firstIndex"],
  ["last_index", "Last entry in the log.", "lastIndex"],
  ["stable_index", "Last entry on the disk of this member.", "stableIndex"],
  ["commit_index", "Last entry that is known to be committed.", "commitIndex"],
  [
    "applied_index",
    "Last entry that the state machine has applied.",
    "appliedIndex",
  ],
  ["log_bytes", "Size of the log.", "logBytes"],
  ["snapshot_index", "Last entry in the newest snapshot.", "snapshotIndex"],
  ["snapshot_bytes", "Size of the newest snapshot.", "snapshotBytes"],
  [
    "state_bytes",
    "Memory used by the state. Absent if the machine does not report it.",
    "stateBytes",
  ],
  [
    "state_quota_bytes",
    "Size of the state at which new work is refused.",
    "maxStateBytes",
  ],
  [
    "last_backup_timestamp_seconds",
    "Time of the last successful scheduled backup, or 0. Take the maximum over all members.",
    (_, group) => toSeconds(findLastBackup(group)?.atMs ?? 0),
  ],
  [
    "member_lag_entries",
    "Number of entries that the given member is missing. Reported by the leader.",
    (status) =>
      perPeer(
        status,
        // A new leader does not know a follower's match index until it
        // responds.
        ({ matchIndex, state }) =>
          matchIndex === null || matchIndex === 0 && state === "probe"
            ? null
            : status.lastIndex - matchIndex,
      ),
  ],
  [
    "member_last_contact_seconds",
    "Time since the last message from the given member. Reported only between a leader and its followers.",
    // Two followers exchange messages only during elections, and the members of
    // a quiesced group exchange none.
    (status) =>
      perPeer(
        status,
        ({ id, lastContactMs }) =>
          !status.quiesced &&
            (status.leader === status.id || status.leader === id)
            ? toSeconds(lastContactMs)
            : null,
      ),
  ],
  [
    "member_lost_log",
    "1 if the given member has lost its log and must be replaced. Reported by the leader.",
    (status) =>
      perPeer(
        status,
        ({ lostLog, state }) => state === null ? null : lostLog ? 1 : 0,
      ),
  ],
  [
    "member_state",
    "1 for the given member's current replication state. Reported by the leader.",
    (status) =>
      status.members.flatMap(({ id: member, state }) =>
        state === null || member === status.id
          ? []
          : stateSet({ member, state }, STATES)
      ),
  ],
];

/** A group at the time of a scrape. */
interface ShownGroup {
  readonly group: MeasuredGroup;
  /** The value of its label `group`. */
  readonly name: string | number;
  readonly status: GroupStatus;
}

/** Returns the metrics with the time series of these groups. */
export function listGroupMetrics(shown: readonly ShownGroup[]): Metric[] {
  return GAUGES.map(([name, help, read]) => {
    const series = shown.flatMap(({ group, name: label, status }): Series =>
      toSeries(typeof read === "string" ? status[read] : read(status, group))
        .map(([labels, value]) => [{ group: label, ...labels }, value])
    );
    return [name, help, series];
  });
}

function toSeconds(ms: number | null): number | null {
  return ms === null ? null : ms / 1_000;
}

/**
 * Returns a series for each possible value of the last label: 1 for the current
 * value, and 0 for the others.
 */
function stateSet(current: Labels, values: readonly string[]): Series {
  const [name = "", own] = Object.entries(current).at(-1) ?? [];
  return values.map((value) =>
    [{ ...current, [name]: value }, value === own ? 1 : 0] as const
  );
}

/** Returns a series for each other member. */
function perPeer(
  { members, id: self }: GroupStatus,
  read: (member: MemberStatus) => number | null,
): Series {
  return members.filter(({ id }) => id !== self)
    .map((member) => [{ member: member.id }, read(member)] as const);
}
