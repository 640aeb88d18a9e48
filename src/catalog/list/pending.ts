/**
 * Tells operators what the catalog has not finished, and how to end it.
 *
 * @module
 */
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import { phrase, type Words } from "../../util/phrase.ts";
import type { Flags } from "../../util/quote_words.ts";
import { suggest } from "../../util/suggestions.ts";
import { type CatalogEntry, type MovePlan, ownerOf } from "./entries.ts";

/** Returns `undefined` unless the entry stands for a change that is under way. */
export function describePending(entry: CatalogEntry): Words | undefined {
  const name = ownerOf(entry);
  const group = `Group ${JSON.stringify(name)}`;
  // Without --yes, the command first shows which cluster it has reached.
  const remove = (selector: string, flags?: Flags) =>
    suggest("groups delete", [selector], flags);
  switch (entry.stage) {
    case "active":
      if (entry.move === undefined) return;
      return entry.isCanceled
        ? `${group} is being restored after a canceled move`
        : describeMove(name, entry.move);
    case "requested":
    case "bootstrapping":
      return phrase`${group} is being created, which needs a majority of the hosts. To cancel, run ${
        remove(name)
      }`;
    case "restoring":
      // A printed command would get the flags that select this cluster.
      if (entry.isArriving) {
        return `${group} is arriving from another cluster. If its move was interrupted, finish or cancel it in that source cluster, which lists the command`;
      }
      return phrase`${group} is being restored by member ${entry.builder}. To cancel, run ${
        remove(NUMBER_PREFIX + entry.group)
      }`;
    case "accepted":
      return phrase`${group} is switching to restored data, which finishes as soon as the old and the new group have a quorum. To delete both, run ${
        remove(name, { force: true })
      }`;
    case "deleting":
      return phrase`${group} is being deleted, which needs its quorum. To finish without it, run ${
        remove(name, { force: true })
      }`;
    case "abandoned":
      return phrase`${group} is being deleted by force, which needs every host. To finish, start or remove the missing hosts, and run ${
        remove(name, { force: true })
      }`;
  }
}

export function describeMove(name: string, { to }: MovePlan): Words {
  return phrase`Group ${JSON.stringify(name)} is moving to ${
    JSON.stringify(to)
  }, and refuses all calls. Unless the move is still running, finish it with ${
    suggest("groups move", [name], { to: "URL" })
  }, where URL is the destination's admin app. Until the destination serves it, --cancel undoes the move`;
}

export function describeUnclaimed(
  { name, owner }: CatalogEntry & { readonly stage: "unclaimed" },
): string {
  return `A recovery found a copy of group ${
    JSON.stringify(owner)
  } that the catalog did not list, and kept it as ${name}. It is not served. See docs/runbooks/lost-quorum.md to restore or delete it`;
}
