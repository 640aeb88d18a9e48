/**
 * Takes a backup in each period, and deletes old ones.
 *
 * Periods are aligned to the wall clock, and the file names show which ones
 * have a backup, so the schedule has no state to lose in a restart or failover.
 *
 * @module
 */
import * as z from "zod/mini";
import { isCatalog } from "../../catalog/host_catalog.ts";
import type { Catalog } from "../../catalog/types.ts";
import {
  findLostHistory,
  formatBackupName,
  parseBackupNames,
} from "../../codec/backup_name.ts";
import { deriveClusterId } from "../../codec/hash.ts";
import {
  abortSignal,
  callback,
  type OptionShape,
  parseOptions,
  text,
  wholeNumber,
  withMethods,
} from "../../codec/options.ts";
import { isRaftError, messageOf } from "../../contracts/errors.ts";
import { findLastBackup } from "../../contracts/host_metrics.ts";
import { findProblemList } from "../../contracts/problem_list.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { AnyGroup, GroupHost } from "../../host/raft_group.ts";
import { CLOCK } from "../../host/settings.ts";
import type { GroupBackup } from "../../host/snapshots/backup.ts";
import { joinSignals, unlessAborted } from "../../util/aborts.ts";
import { type Clock, systemClock } from "../../util/clock.ts";
import { checkCopy } from "../../util/copies.ts";
import { describeGroups, type NamedGroup } from "../../util/describe_groups.ts";
import { logOf } from "../../util/log.ts";
import { getOrAdd } from "../../util/maps.ts";
import { redactUrls } from "../../util/redact.ts";
import { noop } from "../../util/tasks.ts";
import { sleep } from "../../util/timers.ts";
import {
  type BackupSource,
  findSources,
  findUncovered,
} from "./backup_sources.ts";
import { backUpGroups, type OmittedGroup } from "./back_up_groups.ts";
import { isWitness, type ListedGroup } from "../cluster/host_view.ts";

/** A place for backups, such as a bucket. */
export interface BackupStore {
  /**
   * Reads the whole stream, and resolves when the backup is stored durably. If the
   * stream fails, nothing may remain under this name.
   *
   * @param signal Aborts if the member stops or the backup takes too long.
   */
  write(
    name: string,
    stream: ReadableStream<Uint8Array>,
    signal: AbortSignal,
  ): Promise<unknown>;
  /** Returns the names of the backups. Other names are ignored. */
  list(): Promise<readonly string[]>;
  /** Deletes the backup with this name. */
  delete(name: string): Promise<unknown>;
}

/** Options of {@linkcode scheduleBackups}. */
export interface BackupScheduleOptions {
  /**
   * The destination: a directory path, a {@linkcode BackupStore}, or just a
   * `write` function. With a function, nothing is deleted, and each new leader
   * takes a backup, because it cannot list the existing ones.
   */
  readonly to: string | BackupStore | BackupStore["write"];
  /**
   * Length of a period in milliseconds, at least 1,000. Periods count from 1970, so
   * a period of a day begins at midnight UTC.
   *
   * @default {3_600_000}
   */
  readonly everyMs?: number | undefined;
  /**
   * Number of backups to keep, at least 1. Refused if `to` is a function.
   *
   * @default {48}
   */
  readonly keep?: number | undefined;
  /** Ends the schedule, and aborts a running backup. */
  readonly signal?: AbortSignal | undefined;
  /**
   * For our own tests.
   *
   * @ignore
   */
  readonly clock?: Clock | undefined;
}

const DEFAULT_KEEP = 48;
/** Maximum interval between checks for a due backup. */
const CHECK_MS = 5_000;
/** Initial backoff after a failure. It doubles up to half a period. */
const RETRY_MS = 30_000;
/** A backup times out after one period, but no sooner than this. */
const MIN_TIMEOUT_MS = 3_600_000;
/** Time limit for the capture of each group. */
const CAPTURE = { timeoutMs: 30_000 };
/** Appended to the schedule in the file name if a group is missing. */
const PARTIAL = "_partial";

const ACTION = "Cannot schedule backups";

const OPTIONS = z.strictObject(
  {
    to: z.union([
      text(),
      withMethods<BackupStore>("write", "list", "delete"),
      callback<BackupStore["write"]>(),
    ], {
      error:
        "a directory, a function, or an object with the methods write, list and delete",
    }),
    everyMs: z._default(wholeNumber(1_000), 3_600_000),
    keep: z.optional(wholeNumber()),
    signal: z.optional(abortSignal()),
    clock: z._default(CLOCK, systemClock),
  } satisfies OptionShape<BackupScheduleOptions>,
);
const TARGET = z.object({
  member: withMethods<AnyGroup | GroupHost>("events", "status"),
});

type Settings = z.output<typeof OPTIONS>;

/**
 * Takes one backup in each period, and deletes the oldest ones. Call it on every
 * member with the same options. The leader takes a backup as soon as the
 * destination has none for the current period, so neither restarts nor elections
 * skip a period. A failed backup is retried, and is the problem `backupOverdue`
 * until it succeeds. If the leader's backups do not appear in a follower's
 * destination, such as a local directory, that follower takes its own.
 *
 * For a host, all groups that run on the same hosts share one file, which the
 * leader of the lowest-numbered group writes. Passing a catalog or its member
 * is the same as passing its host. If some groups cannot be captured, the
 * others go into a file with `_partial` in its name, and `backupOverdue` names
 * the missing groups. A partial backup replaces only backups with the same
 * missing groups.
 *
 * Old backups are deleted only after a new one was stored. A schedule deletes only
 * backups that were taken with its `everyMs` and `keep`, and since the group was
 * last bootstrapped or restored.
 *
 * @example
 * ```ts
 * import { scheduleBackups } from "@balsa/raft/admin";
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { startTestCluster } from "@balsa/raft/testing";
 * import { mkdtempSync } from "node:fs";
 * import { tmpdir } from "node:os";
 *
 * await using cluster = await startTestCluster(() => new KvMachine());
 * const to = mkdtempSync(`${tmpdir()}/balsa-`); // In production, use another disk.
 * for (const id of [1, 2, 3]) {
 *   void scheduleBackups(cluster.member(id), { to, everyMs: 600_000, keep: 6 });
 * }
 * ```
 *
 * @returns A promise that resolves when the member or the host has stopped, or the
 * signal has aborted. You do not have to await it.
 * @throws {TypeError | RangeError} At once, if an argument is wrong.
 */
export function scheduleBackups(
  owner: AnyGroup | GroupHost | Catalog<unknown>,
  options: BackupScheduleOptions,
): Promise<void> {
  const settings = parseOptions(ACTION, OPTIONS, options);
  if (typeof settings.to === "function" && settings.keep !== undefined) {
    throw new RangeError(
      `${ACTION}: \`keep\` cannot delete old backups if \`to\` is a function. Pass a directory, or an object with the methods write, list and delete`,
    );
  }
  // As a path, `s3://bucket` would silently keep the backups on this server.
  if (typeof settings.to === "string" && /^\w[\w+]+:\/\//.test(settings.to)) {
    throw new RangeError(
      `${ACTION}: \`to\` is a URL, but a string must be the path of a directory. For remote storage, pass an object with the methods write, list and delete`,
    );
  }
  const target = isCatalog(owner) ? owner.member : owner;
  parseOptions(ACTION, TARGET, { member: target });
  checkCopy(ACTION, target);
  return run(target, settings);
}

async function run(
  owner: AnyGroup | GroupHost,
  settings: Settings,
): Promise<void> {
  const stopped = new AbortController();
  const running = new Schedule(owner, settings).run(stopped.signal);
  for await (const _ of owner.events({ signal: settings.signal }));
  stopped.abort();
  await running;
}

/** Starts the due backups of each source, and reports groups that nobody backs up. */
class Schedule {
  readonly #owner: AnyGroup | GroupHost;
  readonly #settings: Settings;
  readonly #series = new Map<number, Series>();
  #uncoveredAt = new Map<number, number>();
  #withdrawUncovered: (() => void) | undefined;

  constructor(owner: AnyGroup | GroupHost, settings: Settings) {
    this.#owner = owner;
    this.#settings = settings;
  }

  async run(signal: AbortSignal): Promise<void> {
    const { clock, everyMs } = this.#settings;
    while (!signal.aborted) {
      // This loop only reads statuses, so quiesced groups stay quiesced.
      await sleep(Math.min(everyMs / 4, CHECK_MS), { clock, signal });
      if (signal.aborted) break;
      const sources = findSources(this.#owner);
      for (const source of sources) {
        this.#seriesOf(source.first).startIfDue(source, signal);
      }
      this.#reportUncovered(sources);
    }
    this.#withdrawUncovered?.();
    await Promise.all([...this.#series.values()].map((one) => one.close()));
  }

  #seriesOf(group: number): Series {
    const find = () =>
      findSources(this.#owner).find(({ first }) => first === group);
    const create = () => new Series(find, this.#settings);
    return getOrAdd(this.#series, group, create);
  }

  #reportUncovered(sources: readonly BackupSource[]): void {
    const { clock, everyMs } = this.#settings;
    const uncoveredAt = new Map<number, number>();
    const overdue = new Map<number, NamedGroup>();
    for (const one of sources.flatMap(findUncovered)) {
      const since = this.#uncoveredAt.get(one.group) ?? clock.now();
      uncoveredAt.set(one.group, since);
      if (clock.now() - since >= everyMs) overdue.set(one.group, one);
    }
    this.#uncoveredAt = uncoveredAt;
    const problems = sources[0] && overdue.size > 0
      ? findProblemList(sources[0].member)
      : undefined;
    const withdraw = problems?.add(
      () => [describeUncovered([...overdue.values()])],
    );
    this.#withdrawUncovered?.();
    this.#withdrawUncovered = withdraw;
    problems?.review();
  }
}

/** The successive backups of one source, which its first group identifies. */
class Series {
  readonly #find: () => BackupSource | undefined;
  readonly #settings: Settings;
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

  constructor(find: () => BackupSource | undefined, settings: Settings) {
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
      clock.now() - this.#startedAt >= patienceOf(member) * everyMs;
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
    const since = period - patienceOf(member);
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
function patienceOf(member: AnyGroup): number {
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
function withTimeLimit(stopped: AbortSignal, { clock, everyMs }: Settings) {
  const limitMs = Math.max(everyMs, MIN_TIMEOUT_MS);
  const late = new AbortController();
  const timer = clock.setTimer(
    () => late.abort(new Error(`It took more than ${limitMs / 1_000} s`)),
    limitMs,
  );
  const { release, signal } = joinSignals(stopped, late.signal);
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
  return describeOverdue(source, redactUrls(messageOf(error)), advice);
}

function describeOverdue(
  source: BackupSource,
  reason: string,
  advice = "",
): Problem {
  const backup = source.scope === "host"
    ? `a backup of ${describeGroups(source.list())}`
    : "a backup";
  return {
    code: "backupOverdue",
    subject: reason,
    message: `${backup} is overdue${advice}: ${reason}`,
  };
}

function describeOmitted(omitted: readonly OmittedGroup[]): Problem {
  const subject = describeGroups(omitted);
  const reason = messageOf(omitted[0]?.error);
  return {
    code: "backupOverdue",
    subject,
    message:
      `the backups do not include ${subject}, so the last complete backups are kept: ${reason}`,
  };
}

function describeUncovered(groups: readonly NamedGroup[]): Problem {
  const subject = describeGroups(groups);
  return {
    code: "backupOverdue",
    subject,
    message:
      `the backups may not include ${subject}: for a whole period, a group has had no leader, or has not run on all of its hosts`,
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
    message:
      `cannot delete the old backup ${name}, so the destination fills up: ${
        redactUrls(messageOf(error))
      }`,
  };
}

async function openStore(to: Settings["to"]): Promise<BackupStore> {
  if (typeof to === "function") {
    const nothing = () => Promise.resolve([]);
    return { write: to, list: nothing, delete: nothing };
  }
  if (typeof to !== "string") return to;
  // Imported lazily, because edge runtimes have no file system.
  const { BackupDirectory } = await import(
    "../../recovery/backup/backup_directory.ts"
  );
  return new BackupDirectory(to);
}

/** Writes a backup to a store, and releases it. */
async function upload(
  backup: GroupBackup,
  store: BackupStore,
  name: string,
  signal: AbortSignal,
): Promise<void> {
  const chunks = backup.chunks();
  let isComplete = false;
  let isOver = false;
  const stream = new ReadableStream<Uint8Array>({
    async pull(controller) {
      const { done, value } = await chunks.next();
      // The store must not mistake a truncated backup for a complete one.
      if (isOver || signal.aborted) throw new Error("The backup was aborted");
      // Copy the chunk, because the machine may reuse its buffer.
      if (done !== true) return controller.enqueue(new Uint8Array(value));
      isComplete = true;
      controller.close();
    },
  }, { highWaterMark: 0 });
  try {
    signal.throwIfAborted();
    const writing = Promise.resolve(store.write(name, stream, signal));
    await unlessAborted(writing, signal);
    if (!isComplete) {
      throw new Error("The destination has not read the whole stream");
    }
  } finally {
    isOver = true;
    backup.release();
    chunks.return().catch(noop);
  }
}
