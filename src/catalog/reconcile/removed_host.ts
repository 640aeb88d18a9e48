/**
 * Keeps a removed host informed until its groups have removed it too.
 *
 * The host's member of the catalog stops when it learns of the removal,
 * possibly before it has replayed the list after a restart. A group may still
 * depend on the host, even as its only voter, so the host asks its peers for
 * the groups and members.
 *
 * @module
 */
import * as z from "zod/mini";
import type { GroupStatus } from "../../contracts/status.ts";
import type { GroupHost } from "../../host/raft_group.ts";
import { noop } from "../../util/tasks.ts";
import { type CatalogEntry, ownerOf } from "../list/entries.ts";

/** Asks a host for an {@linkcode Overview}. */
export const OVERVIEW = "balsa.catalog.overview";
const RESPONSE_MS = 2_000;

/** An up-to-date host's view of the catalog. */
export type Overview = z.infer<typeof SCHEMA>;

const SCHEMA = z.object({
  clusterId: z.int(),
  /** Includes groups that are bootstrapping or waiting to be fenced. */
  groups: z.array(z.object({
    name: z.string(),
    group: z.int(),
    /** False once the group is known to work without the removed hosts. */
    mayNeedRemovedHost: z.boolean(),
  })),
  removed: z.array(z.int()),
  members: z.array(z.object({
    id: z.int(),
    address: z.string(),
    role: z.enum(["voter", "learner", "staging", "witness"]),
  })),
});

/** Returns `null` if this host is not ready, is behind or is a witness. */
export function toOverview(
  { behind, conf, id, members, ready }: GroupStatus,
  entries: readonly CatalogEntry[],
  mayNeedRemovedHost: (entry: CatalogEntry) => boolean,
): Overview | null {
  if (!ready || behind || conf.witnesses.includes(id)) return null;
  const groups = entries.filter((entry) => "group" in entry).map((entry) => ({
    name: ownerOf(entry),
    group: entry.group,
    mayNeedRemovedHost: mayNeedRemovedHost(entry),
  }));
  const own = members.map(({ id, address, role }) => ({ id, address, role }));
  const { clusterId, removed } = conf;
  return { clusterId, groups, members: own, removed: [...removed] };
}

/** Fetches an overview from any host of this cluster that knows of the removal. */
export async function askForOverview(
  host: Pick<GroupHost, "request">,
  { conf, id }: Pick<GroupStatus, "conf" | "id">,
  addresses: Iterable<string>,
): Promise<Overview | undefined> {
  const responses = await Promise.all(
    [...addresses].map((address) =>
      host.request(address, OVERVIEW, null, { timeoutMs: RESPONSE_MS })
        .catch(noop)
    ),
  );
  return responses.map((response) => SCHEMA.safeParse(response).data)
    // A member that never joined does not know its cluster id, so it accepts
    // any.
    .filter((one) =>
      conf.voters.length === 0 || one?.clusterId === conf.clusterId
    )
    .find((overview) => overview?.removed.includes(id));
}

/**
 * Returns true if a group whose data a removed host has may still depend on it.
 *
 * @param own The status of the host's member, if it has started.
 * @param listed The group in the overview, or `null` if the overview omits it.
 * `undefined` until the host has an overview.
 */
export function needsRemovedHost(
  own: Pick<GroupStatus, "lastIndex" | "stopped"> | undefined,
  listed: { readonly mayNeedRemovedHost: boolean } | null | undefined,
): boolean {
  if (listed === null) return false;
  // A member with an empty log cannot have been promoted to voter.
  if (own?.stopped?.code === "removed" || own?.lastIndex === 0) return false;
  // A member that has failed cannot learn of its removal, but may have the only
  // copy of the data. So the remaining hosts have to release it.
  return own?.stopped === null || listed?.mayNeedRemovedHost !== false;
}
