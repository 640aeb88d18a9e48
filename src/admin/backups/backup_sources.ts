/**
 * Divides the groups of a host among scheduled backups.
 *
 * Groups that run on the same hosts share a backup file, which the leader of
 * the lowest-numbered group writes. Each host derives the same division from
 * the groups' configurations, so the hosts need not coordinate. Named groups
 * are always backed up with their catalog.
 *
 * @module
 */
import { CATALOG_GROUP, ISSUED_ABOVE } from "../../catalog/list/entries.ts";
import { findCatalog, widenCatalog } from "../../catalog/host_catalog.ts";
import type { AnyGroup, GroupHost } from "../../host/raft_group.ts";
import type { NamedGroup } from "../../util/describe_groups.ts";
import { sleep } from "../../util/timers.ts";
import type { BackupGroups } from "./back_up_groups.ts";
import type { ListedGroup } from "../cluster/host_view.ts";

/** Groups that are backed up together. The leader of `member` takes the backups. */
export interface BackupSource extends BackupGroups {
  readonly member: AnyGroup;
  readonly scope: "group" | "host";
}

/**
 * Returns the current sources. Every group belongs to at least one source,
 * unless no group is running.
 */
export function findSources(owner: AnyGroup | GroupHost): BackupSource[] {
  // Back up the whole host, because a catalog stores only the groups' names.
  const host = widenCatalog(owner);
  if (!("groups" in host)) {
    return [createSource(host, "group", () => [], () => undefined)];
  }
  const { catalog, groups: named } = findCatalog(host) ?? {};
  const find = (group: number) =>
    named?.activeMemberAt(group) ?? host.member(group);
  const byHosts = new Map<string, { first: AnyGroup; others: number[] }>();
  // A group that does not run could belong to any source.
  const unplaced: number[] = [];
  for (const group of host.groups()) {
    if (catalog !== undefined && group > ISSUED_ABOVE) continue;
    const member = host.member(group);
    const hosts = member?.status().members
      .filter(({ role }) => role !== "witness")
      .map(({ address }) => address).sort().join();
    if (member === undefined || !hosts) unplaced.push(group);
    else if (byHosts.has(hosts)) byHosts.get(hosts)?.others.push(group);
    else byHosts.set(hosts, { first: member, others: [] });
  }
  return [...byHosts.values()].map(({ first, others }) => {
    const listOthers = () => {
      const stored = new Set(host.groups());
      return [
        ...[...others, ...unplaced].filter((group) => stored.has(group))
          .map((group) => ({ group })),
        ...first.group === CATALOG_GROUP ? catalog?.list() ?? [] : [],
      ];
    };
    return createSource(first, "host", listOthers, find);
  });
}

function createSource(
  member: AnyGroup,
  scope: BackupSource["scope"],
  listOthers: () => NamedGroup[],
  find: (group: number) => AnyGroup | undefined,
): BackupSource {
  return {
    member,
    scope,
    first: member.group,
    get isEnding() {
      const { draining, stopped } = member.status();
      return draining || stopped !== null;
    },
    get: () => member,
    find,
    list: () => [
      { group: member.group, member },
      ...listOthers().map((one) => ({ ...one, member: find(one.group) })),
    ],
    pause: (ms) => sleep(ms),
  };
}

/**
 * Returns the groups that may be missing from the backups although no attempt
 * fails. Either the source has no leader, or the host that takes its backups
 * may not know these groups.
 */
export function findUncovered(source: BackupSource): ListedGroup[] {
  const { leader, members, role } = source.member.status();
  if (role === "leader") return [];
  if (leader === null) return source.list();
  const leaderAddress = members.find(({ id }) => id === leader)?.address;
  return source.list().filter(({ member, name }) => {
    // The catalog tells every host of the named groups.
    if (name !== undefined) return false;
    const status = member?.status();
    if (status === undefined || status.leader === null) return true;
    return status.role === "leader" &&
      status.members.some(({ address, state }) =>
        address === leaderAddress && state !== "replicate"
      );
  });
}
