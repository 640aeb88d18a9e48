/**
 * Keeps a repair from reviving a named group that has moved, or was deleted or
 * replaced. Each such end is recorded twice: in the catalog, and later by the group's
 * fence or destruction. If both records may be lost, the repair fences the group.
 *
 * @module
 */
import {
  countSkipped,
  FIRST_RECOVERY_TERM,
  MIN_SKIP,
} from "../../codec/recovery_term.ts";
import type { Entry, GroupId } from "../../core/types.ts";
import { decodeEntry } from "../../rsm/command_codec.ts";
import { encodeControlEntry, isSkipEntry } from "../../rsm/control_entries.ts";
import { isSameBytes } from "../../util/bytes.ts";
import type { GroupSource } from "../groups/copy_group.ts";
import {
  type GroupNames,
  isIssued,
  readSessionSection,
} from "../groups/group_names.ts";
import { streamEntries } from "../groups/source.ts";

const FENCE = encodeControlEntry({ type: "fence", fence: "move" });

/** How much of a group's log may be missing. */
export interface LogLoss {
  readonly source: GroupSource;
  /** True if the log is known to have had more entries. */
  readonly isTruncated: boolean;
  /** The lost frames that may have held still later entries. */
  readonly lostFrames: number;
  readonly isOnlyMember: boolean;
}

export function isComplete({ isTruncated, lostFrames }: LogLoss): boolean {
  return !isTruncated && lostFrames === 0;
}

/**
 * Returns the groups to fence. `doubted` are those that the catalog would serve.
 * `ended` are the others, which would serve while the catalog replays its log.
 */
export async function planFences(
  losses: readonly LogLoss[],
  names: GroupNames,
): Promise<{ doubted: GroupId[]; ended: GroupId[] }> {
  const [doubted, ended]: [GroupId[], GroupId[]] = [[], []];
  const catalog = losses.find(({ source }) =>
    names.isCatalog(source.stored.group)
  );
  if (catalog === undefined) return { doubted, ended };
  for (const loss of losses) {
    const { group } = loss.source.stored;
    if (!isIssued(group) || names.isStray(group)) continue;
    const entry = names.entryOf(group);
    if (entry?.stage === "unclaimed") continue;
    if (entry?.stage !== "active" || entry.move) ended.push(group);
    else if (await mayHaveEnded(loss, catalog)) doubted.push(group);
  }
  return { doubted, ended };
}

async function mayHaveEnded(own: LogLoss, catalog: LogLoss): Promise<boolean> {
  if (!isComplete(own) && lacksRecovery(own.source)) return true;
  if (isComplete(catalog)) return false;
  // An only member writes the second record after it has flushed the first.
  const isOneLost = catalog.isOnlyMember && !catalog.isTruncated &&
    catalog.lostFrames === 1;
  if (own.isTruncated || own.lostFrames > 0 && !isOneLost) return true;
  return await isFenced(own.source);
}

/**
 * Returns true if a group's term shows a recovery that its log does not. That may
 * have been a repair, whose fence the catalog knows nothing about.
 */
function lacksRecovery({ stored }: GroupSource): boolean {
  const lastTerm = stored.termRuns.at(-1)?.term ?? stored.prevTerm;
  const { term } = stored.hardState;
  return term >= FIRST_RECOVERY_TERM &&
    countSkipped(lastTerm, term) >= MIN_SKIP;
}

async function isFenced({ storage, stored }: GroupSource): Promise<boolean> {
  let fence = (await readSessionSection({ storage, stored }))?.fence;
  const from = stored.snapshot.index + 1;
  for await (const entry of streamEntries(storage, stored, { from })) {
    if (entry.type !== "command") continue;
    const { control } = decodeEntry(entry.data);
    if (control?.type === "fence") fence ??= control.fence;
    if (control?.type === "skip" && fence === "deletion") fence = undefined;
  }
  return fence !== undefined;
}

/**
 * Returns the entry that fences a group. It must follow a skip entry, which lifts
 * the fence of a deletion, but not that of a move.
 */
export function fenceAfter({ index, term }: Entry): Entry {
  return { type: "command", term, index: index + 1, data: FENCE };
}

/**
 * Returns true if a log ends with a repair's skip entry and fence. In a group that
 * has run since a skip, a leader's empty entry comes between the two.
 */
export async function endsWithRepairFence(
  { storage, stored }: GroupSource,
): Promise<boolean> {
  const from = stored.lastIndex - 1;
  if (!isIssued(stored.group) || from <= stored.snapshot.index) return false;
  const [skip, fence] = await Array.fromAsync(
    streamEntries(storage, stored, { from }),
  );
  return skip?.type === "command" && isSkipEntry(skip.data) &&
    fence?.type === "command" && isSameBytes(fence.data, FENCE);
}
