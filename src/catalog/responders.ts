/**
 * Responds to the requests of the other hosts' catalogs. Each request is defined in
 * the file that sends it.
 *
 * @module
 */
import { internalsOf } from "../contracts/machine_internals.ts";
import { FOLLOWED } from "./calls/call_steps.ts";
import { mayNeedRemovedHost } from "./calls/host_removal.ts";
import { type Moves, PREEMPT, RELEASE } from "./moves.ts";
import type { LocalGroups } from "./reconcile/local_groups.ts";
import { OVERVIEW, toOverview } from "./reconcile/removed_host.ts";
import { BUILDING } from "./reconcile/stages.ts";
import { START_FAILED } from "./reconcile/start_failures.ts";
import { CATCH_UP_MS, LIST, toPage } from "./reconcile/witness_list.ts";
import { LOADED } from "./restore/draft_builder.ts";

/** Responds until this host stops following the catalog. */
export function addResponders(groups: LocalGroups, moves: Moves): void {
  const { list, options: { catalog, host, newMachine } } = groups;
  const responders: Record<string, (request: unknown) => unknown> = {
    [RELEASE]: (name) => {
      const machine = newMachine(String(name), 0);
      const versions = internalsOf(machine).effects?.versions();
      return versions?.own ?? machine.commandVersion ?? 1;
    },
    [PREEMPT]: (id) => moves.preemptUploads(String(id)),
    [FOLLOWED]: (name) => groups.followedFor(String(name)),
    [START_FAILED]: (group) => groups.hasFailedToStart(Number(group)),
    [BUILDING]: (group) => groups.building.has(Number(group)),
    [LOADED]: (group) => groups.hasLoaded(Number(group)),
    [LIST]: async (request) => {
      const isCurrent = await groups.catchUp({ timeoutMs: CATCH_UP_MS })
        .then(() => true, () => false);
      return toPage(request, catalog.status(), { list, isCurrent });
    },
    [OVERVIEW]: () =>
      toOverview(
        catalog.status(),
        [...list.all.values()],
        (entry) => mayNeedRemovedHost(groups, entry),
      ),
  };
  for (const [type, responder] of Object.entries(responders)) {
    groups.ended.addEventListener("abort", host.respond(type, responder));
  }
}
