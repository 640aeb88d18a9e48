/**
 * Takes the scheduled backups of one source, and deletes its old ones.
 *
 * @module
 */
import {
  findLostHistory,
  formatBackupName,
  parseBackupNames,
} from "../../codec/backup_name.ts";
import { deriveClusterId } from "../../codec/hash.ts";
import { isRaftError, messageOf } from "../../contracts/errors.ts";
import { findLastBackup } from "../../contracts/host_metrics.ts";
import { findProblemList } from "../../contracts/problem_list.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { joinSignals, unlessAborted } from "../../util/aborts.ts";
import type { Clock } from "../../util/clock.ts";
import { describeGroups } from "../../util/describe_groups.ts";
import { logOf } from "../../util/log.ts";
import { privately, worded, type Words } from "../../util/phrase.ts";
import { redactUrls } from "../../util/redact.ts";
import { sleep } from "../../util/timers.ts";
import type { BackupSource } from "./backup_sources.ts";
import { backUpGroups, type OmittedGroup } from "./back_up_groups.ts";
import { isWitness, type ListedGroup } from "../cluster/host_view.ts";
import {
  type BackupDestination,
  type BackupStore,
  openStore,
  upload,
} from "./backup_store.ts";

/** The validated options of a schedule. */
export interface BackupSettings {
  readonly to: BackupDestination;
  readonly everyMs: number;
  readonly keep?: number | undefined;
  readonly clock: Clock;
}

const DEFAULT_KEEP = 48;
/** Initial backoff after a failure. It doubles up to half a period. */
const RETRY_MS = 30_000;
/** A backup times out after one period, but no sooner than this. */
const MIN_TIMEOUT_MS = 3_600_000;
/** Time limit for the capture of each group. */
const CAPTURE = { timeoutMs: 30_000 };
/** Appended to the schedule in the file name if a group is missing. */
const PARTIAL = "_partial";

/** The successive backups of one source, which its first group identifies. */
export class BackupSeries {
  readonly #find: () => BackupSource | undefined;
  readonly #settings: BackupSettings;
  /** The latest period that is known to have a complete backup. */
  #donePeriod: number | undefined;
  /** The latest period in which this host has stored a partial backup. */
  #partialPeriod: number | undefined;
  /** The latest period in which a follower has seen another member's backup. */
  #coveredPeriod: number | undefined;
  /** The stored backups that this host has taken as a follower. */
  #standIns: readonly string[] = [];
  readonly #startedAt: number;
  #running: Promise<void> | undefined;
  #withdrawFindings: (() => void) | undefined;

  constructor(find: () => BackupSource | undefined, settings: BackupSettings) {
    this.#find = find;
    this.#startedAt = settings.clock.now();
    this.#settings = settings;
  }

  startIfDue(source: BackupSource, signal: AbortSignal): void {
    if (!this.#isDue(source)) return;
    this.#running ??= this.#catchUp(source, signal)
      .finally(() => this.#running = undefined);
  }

  async close(): Promise<void> {
    await this.#running;
    this.#withdrawFindings?.();
  }

  /** Retries until a backup is stored, or is no longer this member's task. */
  async #catchUp(source: BackupSource, signal: AbortSignal): Promise<void> {
    const { clock, everyMs } = this.#settings;
    const lateAt = clock.now() + everyMs;
    let failure: Problem | undefined;
    const problems = findProblemList(source.member);
    const withdraw = problems?.add(() =>
      failure === undefined && clock.now() < lateAt
        ? []
        : [failure ?? describeOverdue(source, "it takes longer than a period")]
    );
    for (let retryMs = 0; !signal.aborted;) {
      failure = await this.#attempt(source, signal)
        .catch((error) => describeFailed(source, error));
      if (failure === undefined || signal.aborted) break;
      problems?.review();
      retryMs = Math.min(Math.max(2 * retryMs, RETRY_MS), everyMs / 2);
      await sleep(retryMs, { clock, signal });
      const current = this.#find();
      if (current?.member !== source.member || !this.#isDue(current)) break;
      source = current;
    }
    withdraw?.();
  }

  #isDue({ member }: BackupSource): boolean {
    const { draining, role, stopped } = member.status();
    const period = this.#periodAt(this.#settings.clock.wallNow());
    if (stopped !== null || draining || period === this.#donePeriod) {
      return false;
    }
    return role === "leader" ||
      period !== this.#coveredPeriod && this.#mayStandIn(member);
  }

  /** Returns true if a follower has waited long enough to miss the leader's backups. */
  #mayStandIn(member: AnyGroup): boolean {
    const { clock, everyMs, to } = this.#settings;
    return typeof to !== "function" && !isWitness(member) &&
      member.status().leader !== null &&
      clock.now() - this.#startedAt >= gracePeriodsOf(member) * everyMs;
  }

  /**
   * Takes a backup, and continues even if leadership is lost. Otherwise, a
   * backup heavy enough to trigger an election would never finish.
   *
   * @returns A problem if a group is missing from the backup.
   */
  async #attempt(
    source: BackupSource,
    stopped: AbortSignal,
  ): Promise<Problem | undefined> {
    const { clock, everyMs, keep = DEFAULT_KEEP, to } = this.#settings;
    const { historyId } = source.member.status();
    // A new leader learns the history id with its first commit.
    if (historyId === null) return;
    const { release, signal } = withTimeLimit(stopped, this.#settings);
    try {
      const store = await openStore(to);
      const schedule = `${source.scope}${everyMs}x${keep}`;
      const names = await unlessAborted(store.list(), signal);
      const listStored = (schedule: string) =>
        parseBackupNames(names).filter((backup) =>
          backup.historyId === historyId && backup.schedule === schedule
        );
      const nowMs = clock.wallNow();
      const period = this.#periodAt(nowMs);
      const groups = source.list();
      if (this.#recordStored(listStored(schedule), groups, nowMs)) {
        this.#donePeriod = period;
        return;
      }
      if (this.#leavesToOthers(source, names, schedule, period)) return;
      const backup = await backUpGroups(source, CAPTURE, { mayOmit: true });
      const { omitted } = backup;
      const isPartial = omitted.length > 0;
      const kind = schedule + formatOmitted(omitted);
      const excluded = new Set(omitted.map(({ group }) => group));
      const included = groups.filter(({ group }) => !excluded.has(group));
      const isStored = this.#recordStored(listStored(kind), included, nowMs);
      if (isPartial && (isStored || period === this.#partialPeriod)) {
        backup.release();
        return describeOmitted(omitted);
      }
      const { deployment, group, index } = backup.manifest;
      const name = formatBackupName({
        atMs: nowMs,
        origin: deriveClusterId([deployment, group]),
        historyId,
        schedule: kind,
        index,
      });
      await upload(backup, store, name, signal);
      this.#noteStored(source, name, names);
      recordBackup(included, nowMs);
      if (isPartial) this.#partialPeriod = period;
      else this.#donePeriod = period;
      const lost = findLostHistory(name, () => names);
      // Never delete a backup with a later time or index: either a clock was
      // wrong, or all disks were rolled back.
      const older = listStored(kind).filter((backup) =>
        backup.atMs < nowMs && backup.index <= index
      );
      const expired = older.slice(keep - 1);
      // Keep all other backups after a partial one: they may hold the last copy
      // of an omitted group.
      const extras = (isPartial ? [] : findExtras(names, source, schedule))
        .filter(({ atMs }) => atMs <= (expired[0]?.atMs ?? -Infinity));
      const undeleted = await deleteAll(store, [...expired, ...extras], signal);
      this.#listFindings(source, [
        ...lost === undefined ? [] : [describeLostHistory(lost)],
        ...undeleted,
      ]);
      if (isPartial) return describeOmitted(omitted);
    } finally {
      release();
    }
  }

  #noteStored(
    { member }: BackupSource,
    name: string,
    names: readonly string[],
  ): void {
    const log = logOf(member);
    log.write("info", "backup", `${log.subject} stored the backup ${name}`);
    this.#standIns = this.#standIns.filter((old) => names.includes(old))
      .concat(member.status().role === "leader" ? [] : name);
  }

  /** Skips a follower's period if the destination has a recent backup of another member. */
  #leavesToOthers(
    { member }: BackupSource,
    names: readonly string[],
    schedule: string,
    period: number,
  ): boolean {
    const { historyId, role } = member.status();
    const since = period - gracePeriodsOf(member);
    const isCovered = role !== "leader" &&
      parseBackupNames(names).some((other) =>
        other.historyId === historyId && this.#periodAt(other.atMs) >= since &&
        other.schedule.split(PARTIAL)[0] === schedule &&
        !this.#standIns.includes(other.name)
      );
    if (isCovered) this.#coveredPeriod = period;
    return isCovered;
  }

  /**
   * Records the time of the latest stored backup, because only the destination
   * knows that time after a restart or failover. Returns true if the current
   * period already has a backup.
   */
  #recordStored(
    stored: readonly { readonly atMs: number }[],
    groups: readonly ListedGroup[],
    nowMs: number,
  ): boolean {
    recordBackup(groups, stored.find(({ atMs }) => atMs <= nowMs)?.atMs ?? 0);
    const period = this.#periodAt(nowMs);
    return stored.some(({ atMs }) => this.#periodAt(atMs) === period);
  }

  /**
   * Reports the problems that a backup has found in the destination, until this
   * member takes its next backup. Another member may take that backup instead,
   * so the problems also expire after two periods.
   */
  #listFindings({ member }: BackupSource, found: readonly Problem[]): void {
    const { clock, everyMs } = this.#settings;
    const staleAt = clock.now() + 2 * everyMs;
    const problems = findProblemList(member);
    const withdraw = problems?.add(() => clock.now() < staleAt ? found : []);
    this.#withdrawFindings?.();
    this.#withdrawFindings = withdraw;
    problems?.review();
  }

  #periodAt(timeMs: number): number {
    // Names contain only whole seconds.
    return Math.floor(
      Math.floor(timeMs / 1_000) * 1_000 / this.#settings.everyMs,
    );
  }
}

/**
 * Returns for how many periods a follower tolerates a destination without new
 * backups. Each has its own number, so that only one stands in for the leader at
 * a shared destination.
 */
function gracePeriodsOf(member: AnyGroup): number {
  const { id, members } = member.status();
  return 1 + members.filter((other) => other.id < id).length;
}

/** Returns a suffix for the names of all backups that omit exactly these groups. */
function formatOmitted(omitted: readonly OmittedGroup[]): string {
  if (omitted.length === 0) return "";
  const groups = omitted.map(({ group }) => group).sort((a, b) => a - b);
  return `${PARTIAL}_${deriveClusterId(groups).toString(16)}`;
}

/** Returns a signal that also aborts when a backup has taken too long. */
function withTimeLimit(
  stopped: AbortSignal,
  { clock, everyMs }: BackupSettings,
) {
  const limitMs = Math.max(everyMs, MIN_TIMEOUT_MS);
  const { abort, release, signal } = joinSignals(stopped);
  const timer = clock.setTimer(
    () => abort(new Error(`It took more than ${limitMs / 1_000} s`)),
    limitMs,
  );
  return {
    signal,
    release() {
      clock.clearTimer(timer);
      release();
    },
  };
}

/** Tries to delete every backup, and returns a problem for the first failure. */
async function deleteAll(
  store: BackupStore,
  backups: readonly { readonly name: string }[],
  signal: AbortSignal,
): Promise<Problem[]> {
  const problems: Problem[] = [];
  for (const { name } of backups) {
    await unlessAborted(store.delete(name), signal).catch((error) => {
      signal.throwIfAborted();
      problems[0] ??= describeUndeleted(name, error);
    });
  }
  return problems;
}

/**
 * Returns the partial backups, and the backups from a time when a group ran on
 * other hosts. They do not count toward `keep`, but are deleted together with
 * the regular backups of the same age.
 */
function findExtras(
  names: readonly string[],
  source: BackupSource,
  schedule: string,
): ReturnType<typeof parseBackupNames> {
  const statuses = new Map(
    source.list().filter(({ name }) => name === undefined)
      .flatMap(({ member }) => member?.status() ?? [])
      .map((status) => [status.historyId, status]),
  );
  return parseBackupNames(names).filter((old) => {
    const status = statuses.get(old.historyId);
    if (status === undefined || old.index > status.lastIndex) return false;
    return old.schedule.startsWith(schedule + PARTIAL) ||
      old.schedule === schedule && status.group !== source.first;
  });
}

function recordBackup(groups: readonly ListedGroup[], atMs: number): void {
  for (const { member } of groups) {
    const last = member && findLastBackup(member);
    if (last !== undefined) last.atMs = Math.max(last.atMs, atMs);
  }
}

function describeFailed(source: BackupSource, error: unknown): Problem {
  // A `RaftError` comes from a group, and any other error from the destination,
  // which may quote a signed URL.
  const advice = isRaftError(error) ? "" : ", so check its destination";
  return describeOverdue(source, describeError(error), advice);
}

function describeError(error: unknown): Words {
  return privately(redactUrls(messageOf(error)));
}

function describeOverdue(
  source: BackupSource,
  reason: Words,
  advice = "",
): Problem {
  const backup = source.scope === "host"
    ? `a backup of ${describeGroups(source.list())}`
    : "a backup";
  return {
    code: "backupOverdue",
    subject: `${reason}`,
    ...worded`${backup} is overdue${advice}: ${reason}`,
  };
}

function describeOmitted(omitted: readonly OmittedGroup[]): Problem {
  const subject = describeGroups(omitted);
  const reason = describeError(omitted[0]?.error);
  return {
    code: "backupOverdue",
    subject,
    ...worded`the backups do not include ${subject}, so the last complete backups are kept: ${reason}`,
  };
}

function describeLostHistory(name: string): Problem {
  return {
    code: "historyLost",
    message:
      `the cluster may have started empty after losing its data: the backup ${name} is from an earlier and longer history of this deployment. Restore it, or move that history's backups away`,
  };
}

function describeUndeleted(name: string, error: unknown): Problem {
  return {
    code: "retentionFailed",
    ...worded`cannot delete the old backup ${name}, so the destination fills up: ${
      describeError(error)
    }`,
  };
}
