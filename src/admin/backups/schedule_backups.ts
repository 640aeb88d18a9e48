/**
 * Takes a backup in each period, and deletes old ones.
 *
 * Periods are aligned to the wall clock, and the file names show which ones
 * have a backup, so the schedule has no state to lose in a restart or failover.
 *
 * @module
 */
import * as z from "zod/mini";
import { PATH } from "../../codec/kinds/path.ts";
import { isCatalog } from "../../catalog/host_catalog.ts";
import type { Catalog } from "../../catalog/types.ts";
import {
  abortSignal,
  callback,
  type OptionShape,
  parseOptions,
  wholeNumber,
  withMethods,
} from "../../codec/options.ts";
import { findProblemList } from "../../contracts/problem_list.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { AnyGroup, GroupHost } from "../../host/raft_group.ts";
import { CLOCK } from "../../host/settings.ts";
import { type Clock, systemClock } from "../../util/clock.ts";
import { checkCopy } from "../../util/copies.ts";
import { describeGroups, type NamedGroup } from "../../util/describe_groups.ts";
import { sleep } from "../../util/timers.ts";
import {
  type BackupSource,
  findSources,
  findUncovered,
} from "./backup_sources.ts";
import { BackupSeries } from "./backup_series.ts";
import type { BackupStore } from "./backup_store.ts";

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

/** Maximum interval between checks for a due backup. */
const CHECK_MS = 5_000;

const ACTION = "Cannot schedule backups";

const OPTIONS = z.strictObject(
  {
    to: z.union([
      PATH,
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
  readonly #series = new Map<number, BackupSeries>();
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

  #seriesOf(group: number): BackupSeries {
    const find = () =>
      findSources(this.#owner).find(({ first }) => first === group);
    const create = () => new BackupSeries(find, this.#settings);
    return this.#series.getOrInsertComputed(group, create);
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

function describeUncovered(groups: readonly NamedGroup[]): Problem {
  const subject = describeGroups(groups);
  return {
    code: "backupOverdue",
    subject,
    message:
      `the backups may not include ${subject}: for a whole period, a group has had no leader, or has not run on all of its hosts`,
  };
}
