/**
 * Makes the group of a canceled move serve again. A fence cannot be lifted, so a
 * restored copy has to replace the group. Every host tries this for as long as the
 * list shows the cancellation, so no single host has to survive.
 *
 * @module
 */
import { sleep } from "../util/timers.ts";
import { type ActiveEntry, draftOf } from "./list/entries.ts";
import type { MoveSteps } from "./moves.ts";
import type { LocalGroups } from "./reconcile/local_groups.ts";

const RETRY_MS = 1_000;

/** Revives the group of each canceled move that the reconciliation finds. */
export async function runRevivals(
  groups: LocalGroups,
  create: MoveSteps["create"],
): Promise<void> {
  const reviving = new Set<string>();
  for (;;) {
    for (const entry of await groups.nextPending()) {
      const { name } = entry;
      if (entry.stage !== "active" || reviving.has(name)) continue;
      reviving.add(name);
      void revive(groups, create, entry).then(() => reviving.delete(name));
    }
  }
}

async function revive(
  groups: LocalGroups,
  create: MoveSteps["create"],
  entry: ActiveEntry,
): Promise<void> {
  const { isCanceled, move, name } = entry;
  const member = groups.findMember(entry);
  if (!isCanceled || !member?.status().fenced) return;
  if (groups.entries.all.has(draftOf(name))) return;
  try {
    const backup = await member.backup();
    await create(name, { backup, move, replace: true, timers: "keep" });
  } catch (error) {
    const isOngoing = () => groups.entries.all.get(name) === entry;
    if (isOngoing()) groups.reportFailure("unfence", name, error, isOngoing);
    const { clock } = groups.options.host;
    await sleep(RETRY_MS, { clock, signal: groups.ended });
  }
}
