/**
 * Captures all groups of a host for one backup.
 *
 * @module
 */
import {
  isRaftError,
  RaftError,
  toClause,
  withAction,
} from "../../contracts/errors.ts";
import type { BackupOptions } from "../../host/options.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import {
  combineBackups,
  type GroupBackup,
} from "../../host/snapshots/backup.ts";
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import { formatCommand } from "../../util/quote_words.ts";
import { inParallel } from "../../util/tasks.ts";
import type { HostView, ListedGroup } from "../cluster/host_view.ts";

/** Number of groups that are woken and captured at the same time. */
const MAX_PARALLEL = 16;
/** Maximum attempts to capture the groups while their list keeps changing. */
const ATTEMPTS = 20;
/** Polling interval while a group starts or is being deleted. */
const POLL_MS = 50;

/** The options apply to each group. */
type PerGroupOptions = BackupOptions & { readonly timeoutMs: number };

/** The groups of one backup. */
export interface BackupGroups
  extends Pick<HostView, "first" | "isEnding" | "pause"> {
  list(): ListedGroup[];
  /** Returns the member of the first group. */
  get(): AnyGroup;
  find(group: number): AnyGroup | undefined;
}

/** A group that could not be captured. */
export interface OmittedGroup extends ListedGroup {
  readonly error: unknown;
}

/**
 * Captures the first group, and exactly the groups that are listed at that
 * moment. The first group may store that list, which must match the groups in
 * the backup. So if a group is deleted before its capture, the first group is
 * captured again.
 *
 * @param mayOmit Leaves out a group that fails, unless it is the first.
 * @throws {RaftError} If a group that still exists cannot be captured.
 */
export async function backUpGroups(
  view: BackupGroups,
  options: PerGroupOptions,
  { mayOmit = false, now = () => performance.now() } = {},
): Promise<GroupBackup & { readonly omitted: readonly OmittedGroup[] }> {
  const captured = new Map<number, GroupBackup>();
  const failed = new Map<number, OmittedGroup>();
  const isDone = (group: number) => captured.has(group) || failed.has(group);
  const listNumbers = () => view.list().map(({ group }) => group);
  try {
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      const before = listNumbers();
      // Only the first attempt needs a read barrier. Waiting for one in every
      // attempt would give the list time to change again.
      const first = await view.get().backup(
        attempt === 0 ? options : { ...options, consistency: "stale" },
      );
      const listed = view.list();
      const numbers = new Set(listed.map(({ group }) => group));
      for (const [group, backup] of captured) {
        if (group !== view.first && numbers.has(group)) continue;
        captured.delete(group);
        backup.release();
      }
      captured.set(view.first, first);
      if (`${[...numbers]}` !== `${before}`) continue;
      const missing = listed.filter(({ group }) => !isDone(group));
      const mustFail = () => failed.size > 0 && (!mayOmit || view.isEnding);
      await inParallel(missing, MAX_PARALLEL, async (one) => {
        if (mustFail()) return;
        const { group } = one;
        try {
          captured.set(group, await capture(view, one, options, now));
        } catch (error) {
          if (isListed(view, group)) failed.set(group, { ...one, error });
        }
      });
      if (mustFail()) throw [...failed.values()][0]?.error;
      // A capture that overlaps a deletion may have lost its machine.
      const remaining = new Set(listNumbers());
      const isIntact = ({ group }: ListedGroup) =>
        isDone(group) && remaining.has(group);
      if (!missing.every(isIntact)) continue;
      const backup = combineBackups(
        [...captured.values()]
          .sort((one, other) => one.manifest.group - other.manifest.group),
      );
      const omitted = listed.flatMap(({ group }) => failed.get(group) ?? []);
      return { ...backup, omitted };
    }
    const message = "Cannot back up the groups: their list keeps changing";
    throw new RaftError("overloaded", message);
  } catch (error) {
    for (const backup of captured.values()) backup.release();
    throw error;
  }
}

async function capture(
  view: BackupGroups,
  { group, name }: ListedGroup,
  options: PerGroupOptions,
  now: () => number,
): Promise<GroupBackup> {
  const deadline = now() + options.timeoutMs;
  try {
    for (;; await view.pause(POLL_MS)) {
      let failure: unknown;
      const backup = await view.find(group)?.backup(options).catch((error) => {
        // A group can be stopped before its deletion shows in the list.
        if (!isRaftError(error, "stopped")) throw error;
        failure = error;
      });
      if (backup) return backup;
      // A catalog keeps a member that has stopped, and does not restart it.
      const isFinal = now() >= deadline || view.isEnding ||
        Boolean(view.find(group)?.status().stopped);
      if (!isFinal && isListed(view, group)) continue;
      throw failure ??
        new RaftError(
          "notMember",
          `Its member does not run on this host. Ask another member, or run ${
            formatCommand("explain", [], {
              group: name ?? NUMBER_PREFIX + group,
            })
          } for the reason`,
        );
    }
  } catch (cause) {
    if (!isRaftError(cause)) throw cause;
    const action = `Cannot back up group ${JSON.stringify(name ?? group)}`;
    throw withAction(cause, action, { reason: toClause(cause) });
  }
}

function isListed(view: BackupGroups, group: number): boolean {
  return view.list().some((one) => one.group === group);
}
