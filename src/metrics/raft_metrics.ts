/**
 * Collects the measurements of a host for Prometheus.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  callback,
  type OptionShape,
  parseOptions,
  withMethods,
} from "../codec/options.ts";
import { type CallStats, findCallStats } from "../contracts/call_stats.ts";
import { isRaftError } from "../contracts/errors.ts";
import {
  findHost,
  type HostMetrics,
  type MeasuredGroup,
  type MeasuredHost,
  type MeasuredWrite,
  ownProblems,
} from "../contracts/host_metrics.ts";
import type { GroupEvent, GroupStatus } from "../contracts/status.ts";
import type { GroupId, Role } from "../core/types.ts";
import { RecentRate } from "../util/recent_rate.ts";
import { listCallMetrics } from "./call_series.ts";
import { type Candidate, chooseNotable } from "./notable_groups.ts";
import {
  formatLabels,
  formatMetrics,
  Histogram,
  type Labels,
  type Metric,
} from "./text.ts";
import {
  type WriteStages,
  WriteTimer,
  type WriteTracer,
} from "./write_timer.ts";
import { listGroupMetrics, ROLES } from "./group_series.ts";

/** Options of {@linkcode RaftMetrics}. */
export interface RaftMetricsOptions {
  /**
   * An OpenTelemetry tracer. Each proposal gets a `raft propose` span, with an
   * event per stage: `appended` (the leader has it in its log), `stored` (on
   * the disk of this member) and `committed` (on the disks of a quorum). Each
   * query gets a `raft read` span. The attribute `raft.call` has the name of a
   * defined machine's command or query.
   *
   * @default {none}
   */
  readonly tracer?: WriteTracer | undefined;
  /**
   * Returns the `group` label, which must be unique per group. Return `null` to
   * omit a group's time series.
   *
   * @default {the name of the group in its catalog, or else its number}
   */
  readonly nameOf?: ((group: GroupId) => string | number | null) | undefined;
}

const OPTIONS = z.strictObject(
  {
    tracer: z.optional(withMethods<WriteTracer>("startSpan")),
    nameOf: z.optional(callback<(group: GroupId) => string | number | null>()),
  } satisfies OptionShape<RaftMetricsOptions>,
);

/**
 * The window of the rates by which groups are ranked. It is long enough for a
 * busy or unstable group to keep its time series for the whole range of an
 * alert.
 */
const RANKING_MS = 600_000;
/** One in this many writes is sampled, to keep the overhead low. */
const WRITE_SAMPLE = 16;
/**
 * Always sample after a gap this long, so that a quiet host has metrics too.
 */
const WRITE_GAP_MS = 100;

/** The counters and their descriptions. */
const COUNTERS = {
  failed_calls_total: "Failed reads and writes. A batch of writes counts once.",
  refused_total: "Refused connections and ignored messages.",
  elections_total: "Elections started by members on this host.",
  leader_changes_total: "Leader changes seen by members on this host.",
  snapshots_total: "Snapshots that were taken, or installed from a leader.",
  snapshot_problems_total: "Snapshots that could not be taken, stored or read.",
  snapshot_transfer_bytes_total:
    "Snapshot bytes sent or received. A resumed transfer may count some bytes twice.",
  stopped_total: "Members of this host that have stopped, by error code.",
} as const;

/** The counters whose labels are known from the start. */
const FIRST_COUNTS: readonly (readonly [keyof typeof COUNTERS, Labels])[] = [
  ["elections_total", {}],
  ["leader_changes_total", {}],
  ["snapshots_total", { kind: "taken" }],
  ["snapshots_total", { kind: "installed" }],
  ["snapshot_problems_total", {}],
  ["snapshot_transfer_bytes_total", { direction: "sent" }],
  ["snapshot_transfer_bytes_total", { direction: "received" }],
];

type SnapshotProgress = Extract<
  GroupEvent,
  { readonly type: "snapshotProgress" }
>;

/** A running group, with what its events have reported. */
interface TrackedGroup {
  readonly group: MeasuredGroup;
  role: Role;
  /** The group's progress at the previous scrape. */
  seen?: Pick<GroupStatus, "commitIndex" | "term">;
  readonly commits: RecentRate;
  readonly terms: RecentRate;
  /**
   * Bytes counted so far for each running snapshot transfer. Allocated lazily,
   * because most groups never have one.
   */
  transfers?: Map<string, { index: number; bytes: number }>;
}

interface ObservedGroup extends Candidate {
  readonly group: MeasuredGroup;
}

/** Reads a group for a scrape, and records its progress since the previous one. */
function observe(tracked: TrackedGroup, now: number): ObservedGroup {
  const { commits, group, terms } = tracked;
  const status = group.status();
  const { commitIndex, term } = status;
  const { seen = status } = tracked;
  commits.add(commitIndex - seen.commitIndex, now);
  terms.add(term - seen.term, now);
  tracked.seen = { commitIndex, term };
  return {
    group,
    status,
    problems: ownProblems(group),
    commitRate: commits.perSecond(now),
    termRate: terms.perSecond(now),
  };
}

/**
 * Collects metrics of a host and its groups. Pass it to the host as the option
 * `metrics`, and return {@linkcode text} to Prometheus. Each host needs its own
 * object.
 *
 * `docs/reference/metrics.md` lists all metrics. At most 100 groups have time
 * series of their own, including the largest, busiest and least healthy ones.
 */
export class RaftMetrics implements HostMetrics {
  readonly #tracer: WriteTracer | undefined;
  readonly #nameOf: RaftMetricsOptions["nameOf"];
  readonly #groups = new Map<GroupId, TrackedGroup>();
  readonly #stages: WriteStages = {
    queue: new Histogram(),
    disk: new Histogram(),
    quorum: new Histogram(),
    apply: new Histogram(),
  };
  readonly #diskWrites = new Histogram();
  readonly #delays = new Histogram();
  /** The values of each counter, by their formatted labels. */
  readonly #counts = new Map<string, Map<string, [Labels, number]>>();
  #callStats: CallStats | undefined;
  #writeCount = 0;
  /** When a write was last measured. */
  #measuredAt = -Infinity;

  /**
   * Creates empty metrics.
   *
   * @throws {TypeError} If an option is wrong.
   */
  constructor(options: RaftMetricsOptions = {}) {
    const { nameOf, tracer } = parseOptions(
      "Cannot create metrics",
      OPTIONS,
      options,
    );
    this.#tracer = tracer;
    this.#nameOf = nameOf;
    // Start at 0, or Prometheus would miss the first increase.
    for (const [name, labels] of FIRST_COUNTS) this.#count(name, labels, 0);
  }

  /**
   * Returns all metrics in the Prometheus text format. Its content type is
   * `text/plain; version=0.0.4`. You can append the text of another registry.
   */
  text(): string {
    const now = performance.now();
    const groups = this.#listVisible().map((one) => observe(one, now));
    const [first] = this.#groups.values();
    const host = first && findHost(first.group);
    return formatMetrics("balsa_raft_", [
      ...this.#listHistograms(),
      ...this.#listCounters(),
      ...countGroups(groups),
      countProblems(groups, host),
      ...listMemoryMetrics(host?.memory),
      ...listCallMetrics(this.#callStats?.list() ?? []),
      ...listGroupMetrics(chooseNotable(this.#named(groups))),
    ]);
  }

  /**
   * Leaves out groups that are being restored or deleted. Such a group can have
   * the same label as another group, and has no leader while it is being
   * loaded.
   */
  #listVisible(): TrackedGroup[] {
    return [...this.#groups.values()]
      .filter(({ group }) => !findHost(group)?.directory.isHidden(group.group));
  }

  /**
   * Returns the labeled groups, sorted by label if it is numeric and by group
   * number otherwise.
   */
  #named(
    groups: readonly ObservedGroup[],
  ): (ObservedGroup & { name: string | number })[] {
    const named = [];
    for (const observed of groups) {
      const { group, group: { group: id } } = observed;
      const name = this.#nameOf === undefined
        ? findHost(group)?.directory.selectorOf(id) ?? id
        : this.#nameOf(id);
      if (name === null) continue;
      const number = typeof name === "number" ? name : id;
      named.push(Object.assign(observed, { name, number }));
    }
    return named.sort((left, right) => left.number - right.number);
  }

  /**
   * Adds a group. A host does this for each of its groups. Call it only for the
   * groups of a `WorkerHost`, which has no option `metrics`.
   */
  add(group: MeasuredGroup): void {
    const tracked: TrackedGroup = {
      group,
      role: "follower",
      commits: new RecentRate(RANKING_MS),
      terms: new RecentRate(RANKING_MS),
    };
    this.#groups.set(group.group, tracked);
    this.#callStats ??= findCallStats(group);
    void this.#follow(tracked);
  }

  /** @ignore */
  startWrite(group: GroupId, name?: string): MeasuredWrite | null {
    // Time the stages only on the leader. Elsewhere, they would include
    // forwarding.
    const leads = this.#groups.get(group)?.role === "leader";
    const stages = leads && this.#isSampled() ? this.#stages : null;
    if (stages === null && this.#tracer === undefined) return null;
    return new WriteTimer(stages, this.#startSpan("propose", group, name));
  }

  /** @ignore */
  startRead(group: GroupId, name?: string): MeasuredWrite | null {
    const span = this.#startSpan("read", group, name);
    return span ? new WriteTimer(null, span) : null;
  }

  #startSpan(action: string, group: GroupId, name: string | undefined) {
    return this.#tracer?.startSpan(`raft ${action}`, {
      attributes: { "raft.group": group, ...name && { "raft.call": name } },
    });
  }

  /** @ignore */
  failed(call: "write" | "read", error: unknown): void {
    const code = isRaftError(error) ? error.code : "other";
    this.#count("failed_calls_total", { call, code });
  }

  /** @ignore */
  refused(
    what: "connection" | "message" | "ownConnection",
    reason: string,
  ): void {
    this.#count("refused_total", { what, reason });
  }

  /** @ignore */
  wrote(ms: number): void {
    this.#diskWrites.observe(ms);
  }

  /** @ignore */
  ticked(lateMs: number): void {
    this.#delays.observe(lateMs);
  }

  /** Counts a write. Returns true if its stages are measured. */
  #isSampled(): boolean {
    const now = performance.now();
    const isSampled = this.#writeCount++ % WRITE_SAMPLE === 0 ||
      now - this.#measuredAt >= WRITE_GAP_MS;
    if (isSampled) this.#measuredAt = now;
    return isSampled;
  }

  #count(name: keyof typeof COUNTERS, labels: Labels, count = 1): void {
    const values = this.#counts.getOrInsertComputed(name, () => new Map());
    values.getOrInsert(formatLabels(labels), [labels, 0])[1] += count;
  }

  /** Handles the events of a group until its member stops. */
  async #follow(tracked: TrackedGroup): Promise<void> {
    const { group } = tracked;
    for await (const event of group.events()) this.#handleEvent(tracked, event);
    // The group may have been started again.
    if (this.#groups.get(group.group) === tracked) {
      this.#groups.delete(group.group);
    }
  }

  #handleEvent(tracked: TrackedGroup, event: GroupEvent): void {
    switch (event.type) {
      case "role":
        tracked.role = event.role;
        if (event.role === "candidate") this.#count("elections_total", {});
        break;
      case "leader":
        if (event.leader !== null) this.#count("leader_changes_total", {});
        break;
      case "snapshot":
        this.#count("snapshots_total", { kind: event.kind });
        break;
      case "snapshotProblem":
        this.#count("snapshot_problems_total", {});
        break;
      case "snapshotProgress":
        this.#transferred(tracked, event);
        break;
      case "stopped":
        this.#count("stopped_total", { code: event.reason.code });
    }
  }

  /** Counts the bytes of a transfer since its previous event. */
  #transferred(tracked: TrackedGroup, event: SnapshotProgress): void {
    const { bytes, index, kind, id, total } = event;
    if (kind !== "sending" && kind !== "receiving") return;
    const transfers = tracked.transfers ??= new Map();
    const key = `${kind} ${id}`;
    const last = transfers.get(key);
    const before = last?.index === index ? last.bytes : 0;
    const direction = kind === "sending" ? "sent" : "received";
    const count = Math.max(0, bytes - before);
    this.#count("snapshot_transfer_bytes_total", { direction }, count);
    if (bytes === total) transfers.delete(key);
    else transfers.set(key, { index, bytes });
  }

  #listHistograms(): Metric[] {
    return [
      [
        "write_stage_seconds",
        "Duration of each stage of a sampled write on the leader.",
        Object.entries(this.#stages).map(([stage, one]) => [{ stage }, one]),
      ],
      [
        "disk_write_seconds",
        "Latency of durable disk writes.",
        this.#diskWrites,
      ],
      [
        "event_loop_delay_seconds",
        "How late the host's timer fires.",
        this.#delays,
      ],
    ];
  }

  #listCounters(): Metric[] {
    return Object.entries(COUNTERS).map((
      [name, help],
    ) => [name, help, [...this.#counts.get(name)?.values() ?? []]]);
  }
}

function countGroups(groups: readonly ObservedGroup[]): Metric[] {
  const byRole = Map.groupBy(groups, ({ status }) => status.role);
  const lost = groups.filter(({ status }) => status.leader === null);
  return [
    [
      "groups",
      "Number of groups, by this host's role in the group.",
      ROLES.map((role) => [{ role }, byRole.get(role)?.length ?? 0]),
    ],
    ["groups_without_leader", "Groups with no known leader.", lost.length],
  ];
}

function countProblems(
  groups: readonly ObservedGroup[],
  host?: MeasuredHost,
): Metric {
  const ofHost = host?.problems.review() ?? [];
  const codes = groups.flatMap(({ problems }) => [
    ...new Set([...problems, ...ofHost].map(({ code }) => code)),
  ]);
  return [
    "problems",
    "Groups on this host that currently have the given problem.",
    [...Map.groupBy(codes, String)].map((
      [code, { length }],
    ) => [{ code }, length]),
  ];
}

function listMemoryMetrics(memory?: MeasuredHost["memory"]): Metric[] {
  // Reading the default quota can need a permission, so do it only if a state
  // counts against the quota.
  if (!memory?.usedBytes) return [];
  return [[
    "host_state_bytes",
    "Memory used by the state of all groups on this host.",
    memory.usedBytes,
  ], [
    "host_state_quota_bytes",
    "State quota shared by all groups on this host.",
    memory.maxBytes,
  ]];
}
