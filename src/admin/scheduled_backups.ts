/**
 * Takes a backup in each period, and deletes old ones.
 *
 * Periods are aligned to the wall clock, and the file names show which ones
 * have a backup, so the schedule has no state to lose in a restart or failover.
 *
 * @module
 */
import * as z from "zod/mini";
import { isCatalog, widenCatalog } from "../catalog/host_catalog.ts";
import type { Catalog } from "../catalog/types.ts";
import {
  findLostHistory,
  formatBackupName,
  parseBackupNames,
} from "../codec/backup_name.ts";
import { deriveClusterId } from "../codec/hash.ts";
import {
  abortSignal,
  callback,
  type OptionShape,
  parseOptions,
  text,
  wholeNumber,
  withMethods,
} from "../codec/options.ts";
import { messageOf } from "../contracts/errors.ts";
import { findLastBackup } from "../contracts/host_metrics.ts";
import { findProblemList } from "../contracts/problem_list.ts";
import type { Problem } from "../contracts/problems.ts";
import type { AnyGroup, GroupHost } from "../host/raft_group.ts";
import { CLOCK } from "../host/settings.ts";
import type { GroupBackup } from "../host/snapshots/backup.ts";
import { joinSignals, unlessAborted } from "../util/aborts.ts";
import { type Clock, systemClock } from "../util/clock.ts";
import { checkCopy } from "../util/copies.ts";
import { logOf } from "../util/log.ts";
import { noop } from "../util/tasks.ts";
import { sleep } from "../util/timers.ts";
import { backUpGroups } from "./group_backup.ts";
import { HostView } from "./host_view.ts";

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

/** Groups that are backed up together. The leader of `member` takes the backups. */
interface BackupSource {
  readonly member: AnyGroup;
  readonly scope: "group" | "host";
  backup(): Promise<GroupBackup>;
}

const DEFAULT_KEEP = 48;
/** Maximum interval between checks for a due backup. */
const CHECK_MS = 5_000;
/** Initial backoff after a failure. It doubles up to half a period. */
const RETRY_MS = 30_000;
/** A backup times out after one period, but no sooner than this. */
const MIN_TIMEOUT_MS = 3_600_000;
/** Time limit for the capture of each group of a host. */
const CAPTURE_MS = 30_000;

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
 * until it succeeds.
 *
 * For a host, each backup contains all its groups, and the leader of the group
 * with the lowest number takes it. Passing a catalog or its member is the same
 * as passing its host.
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
      `${ACTION}: \`keep\` is set, but \`to\` is a function, expected a directory or an object with the methods write, list and delete`,
    );
  }
  // As a path, `s3://bucket` would silently keep the backups on this server.
  if (typeof settings.to === "string" && /^\w[\w+]+:\/\//.test(settings.to)) {
    throw new RangeError(
      `${ACTION}: \`to\` is a URL, expected a directory. For remote storage, pass an object with the methods write, list and delete`,
    );
  }
  const target = isCatalog(owner) ? owner.member : owner;
  parseOptions(ACTION, TARGET, { member: target });
  checkCopy(ACTION, target);
  return run(target, settings);
}

/** Returns a function that finds the groups to back up, once they run. */
function createSourceFinder(
  owner: AnyGroup | GroupHost,
): () => BackupSource | undefined {
  // Back up the whole host, because a catalog stores only the groups' names.
  const target = widenCatalog(owner);
  if (!("groups" in target)) {
    return () => ({
      member: target,
      scope: "group",
      backup: () => target.backup(),
    });
  }
  let view: HostView | undefined;
  return () => {
    const [first] = target.groups();
    const member = first === undefined ? undefined : target.member(first);
    if (member === undefined) return undefined;
    if (view?.first !== member.group) view = new HostView(target, member.group);
    const groups = view;
    groups.adopt(member);
    const backup = () => backUpGroups(groups, { timeoutMs: CAPTURE_MS });
    return { member, scope: "host", backup };
  };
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

class Schedule {
  readonly #find: () => BackupSource | undefined;
  readonly #settings: Settings;
  /** The latest period that is known to have a backup. */
  #donePeriod: number | undefined;
  #withdrawFindings: (() => void) | undefined;

  constructor(target: AnyGroup | GroupHost, settings: Settings) {
    this.#find = createSourceFinder(target);
    this.#settings = settings;
  }

  async run(signal: AbortSignal): Promise<void> {
    const { clock, everyMs } = this.#settings;
    while (!signal.aborted) {
      // A quiesced group stays asleep, because this only reads its status.
      await sleep(Math.min(everyMs / 4, CHECK_MS), { clock, signal });
      const source = this.#find();
      if (source !== undefined && this.#isDue(source)) {
        await this.#catchUp(source, signal);
      }
    }
    this.#withdrawFindings?.();
  }

  /** Retries until a backup is stored, or is no longer this member's task. */
  async #catchUp(source: BackupSource, signal: AbortSignal): Promise<void> {
    const { clock, everyMs } = this.#settings;
    const lateAt = clock.now() + everyMs;
    let failure: string | undefined;
    const problems = findProblemList(source.member);
    const withdraw = problems?.add(() =>
      failure === undefined && clock.now() < lateAt
        ? []
        : [describeOverdue(failure)]
    );
    for (let retryMs = 0; !signal.aborted;) {
      try {
        await this.#attempt(source, signal);
        break;
      } catch (error) {
        if (signal.aborted) break;
        failure = messageOf(error);
        problems?.review();
        retryMs = Math.min(Math.max(2 * retryMs, RETRY_MS), everyMs / 2);
        await sleep(retryMs, { clock, signal });
        if (!this.#isDue(source)) break;
      }
    }
    withdraw?.();
  }

  #isDue({ member }: BackupSource): boolean {
    const { draining, role, stopped } = member.status();
    const period = this.#periodAt(this.#settings.clock.wallNow());
    return role === "leader" && stopped === null && !draining &&
      period !== this.#donePeriod;
  }

  /**
   * Takes a backup, and continues even if leadership is lost. Otherwise, a
   * backup heavy enough to trigger an election would never finish.
   */
  async #attempt(source: BackupSource, stopped: AbortSignal): Promise<void> {
    const { clock, everyMs, keep = DEFAULT_KEEP, to } = this.#settings;
    const { historyId } = source.member.status();
    // A new leader learns the id with its first commit.
    if (historyId === null) return;
    const limitMs = Math.max(everyMs, MIN_TIMEOUT_MS);
    const late = new AbortController();
    const timer = clock.setTimer(
      () => late.abort(new Error(`It took more than ${limitMs / 1_000} s`)),
      limitMs,
    );
    const { release, signal } = joinSignals(stopped, late.signal);
    try {
      const store = await openStore(to);
      const schedule = `${source.scope}${everyMs}x${keep}`;
      const names = await unlessAborted(store.list(), signal);
      const stored = parseBackupNames(names).filter((backup) =>
        backup.historyId === historyId && backup.schedule === schedule
      );
      const nowMs = clock.wallNow();
      // After a restart, only the destination knows of earlier backups.
      for (const { atMs } of stored) {
        if (atMs <= nowMs) recordBackup(source, atMs);
      }
      const period = this.#periodAt(nowMs);
      if (stored.some(({ atMs }) => this.#periodAt(atMs) === period)) {
        this.#donePeriod = period;
        return;
      }
      const backup = await source.backup();
      const { deployment, group, index } = backup.manifest;
      const origin = deriveClusterId([deployment, group]);
      const name = formatBackupName({
        atMs: nowMs,
        origin,
        historyId,
        schedule,
        index,
      });
      await upload(backup, store, name, signal);
      recordBackup(source, nowMs);
      this.#donePeriod = period;
      const log = logOf(source.member);
      log.write("info", "backup", `${log.subject} stored the backup ${name}`);
      const lost = findLostHistory(name, () => names);
      let undeleted: Problem | undefined;
      // Never delete a backup with a later time or index: either a clock was
      // wrong, or all disks were rolled back.
      const older = stored.filter((backup) =>
        backup.atMs < nowMs && backup.index <= index
      );
      for (const old of older.slice(keep - 1)) {
        await unlessAborted(store.delete(old.name), signal).catch((error) => {
          signal.throwIfAborted();
          undeleted ??= describeUndeleted(old.name, error);
        });
      }
      this.#listFindings(source, [
        ...lost === undefined ? [] : [describeLostHistory(lost)],
        ...undeleted === undefined ? [] : [undeleted],
      ]);
    } finally {
      clock.clearTimer(timer);
      release();
    }
  }

  /**
   * Lists what a backup has found in the destination, until the next one. That
   * may be another member's, so the findings also expire.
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

function recordBackup({ member }: BackupSource, atMs: number): void {
  const last = findLastBackup(member);
  if (last !== undefined) last.atMs = Math.max(last.atMs, atMs);
}

function describeOverdue(reason = "it takes longer than a period"): Problem {
  return {
    code: "backupOverdue",
    subject: reason,
    message: `a backup is overdue, so check its destination: ${reason}`,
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
        messageOf(error)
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
    "../recovery/backup_directory.ts"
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
