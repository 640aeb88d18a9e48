/**
 * Connects a host with its catalog. The admin app, the backups and the shutdown
 * find the catalog this way, because it may start after them.
 *
 * @module
 */
import { directoryOf } from "../host/access.ts";
import { LocalGroup } from "../host/local_group.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import { LocalHost } from "../host/local_host.ts";
import { isObject } from "../util/is_object.ts";
import type { Moves } from "./moves.ts";
import type { LocalGroups } from "./reconcile/local_groups.ts";
import type { Catalog } from "./types.ts";

/** The value of `GroupDirectory.started`. */
export interface HostCatalog {
  readonly catalog: Catalog<AnyGroup>;
  readonly moves: Moves;
  readonly groups: Pick<LocalGroups, "activeMemberAt" | "list" | "problems">;
}

export function isCatalog(value: unknown): value is Catalog<unknown> {
  return isObject(value) && "untilRemoved" in value;
}

/** Returns `undefined` unless `host` is a host that has started a catalog. */
export function findCatalog(host: unknown): HostCatalog | undefined {
  if (!(host instanceof LocalHost)) return undefined;
  // The host is a lower layer, and cannot name this type.
  return host.directory.started as HostCatalog | undefined;
}

/** Maps a catalog or its member to the host. Returns other values unchanged. */
export function widenCatalog<T>(target: T | Catalog<unknown>): T | LocalHost {
  const member = isCatalog(target) ? target.member : target;
  const host = member instanceof LocalGroup && member.host;
  if (!(host instanceof LocalHost)) return member as T;
  return findCatalog(host)?.catalog.member === member ? host : member as T;
}

/**
 * Waits until `host` has started a catalog. Never settles if it starts none.
 */
export async function untilCatalog(host: object): Promise<Catalog<AnyGroup>> {
  const started = await directoryOf(host).untilStarted();
  return (started as HostCatalog).catalog;
}
