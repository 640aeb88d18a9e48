/**
 * Makes the group of a canceled move serve again. A fence cannot be lifted, so a
 * restored copy has to replace the group. Every host tries this for as long as the
 * list shows the cancellation, so no single host has to survive.
 *
 * @module
 */
import { sleep } from "../util/timers.ts";
import type { CallSteps } from "./calls/call_steps.ts";
import { findRollback } from "./decisions/moves.ts";
import type { CatalogEntry } from "./list/entries.ts";
import { restoreNamedGroup } from "./restore/group_restore.ts";

const RETRY_MS = 1_000;

/** Rolls back each canceled move that the reconciliation finds. */
export async function runRollbacks(steps: CallSteps): Promise<void> {
  const running = new Set<string>();
  for (;;) {
    for (const entry of await steps.groups.nextPending()) {
      if (running.has(entry.name)) continue;
      running.add(entry.name);
      void rollBack(steps, entry).then(() => running.delete(entry.name));
    }
  }
}

async function rollBack(steps: CallSteps, entry: CatalogEntry): Promise<void> {
  const { groups } = steps;
  const { name } = entry;
  const member = groups.findMember(entry);
  const move = findRollback(groups.list, entry);
  if (!move || !member?.status().fenced) return;
  try {
    const options = { backup: await member.backup(), timers: "keep" } as const;
    await restoreNamedGroup(steps, name, options, { kind: "rollback", move });
  } catch (error) {
    const isOngoing = () => groups.list.all.get(name) === entry;
    if (isOngoing()) {
      groups.problems.reportFailure("unfence", name, error, isOngoing);
    }
    const { clock } = groups.options.host;
    await sleep(RETRY_MS, { clock, signal: groups.ended });
  }
}
