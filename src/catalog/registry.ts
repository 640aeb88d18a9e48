/**
 * Lets the admin app, the backups and the shutdown find the catalog of a host,
 * which may start after them.
 *
 * @module
 */
import type { GroupId } from "../core/types.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import type { RaftHost } from "../host/raft_host.ts";
import type { Catalog } from "./types.ts";

/**
 * The operator's view of a catalog. It exposes members even before the catalog
 * is ready.
 */
export interface HostCatalog {
  readonly catalog: Catalog<AnyGroup>;
  readonly host: RaftHost;
  numbered(group: GroupId): AnyGroup | undefined;
}

const CATALOGS = new WeakMap<object, HostCatalog>();
const WAITING = new WeakMap<object, ((found: HostCatalog) => void)[]>();

export function register(found: HostCatalog): void {
  const { catalog, host } = found;
  for (const key of [catalog, catalog.member, host]) CATALOGS.set(key, found);
  WAITING.get(host)?.splice(0).forEach((resolve) => resolve(found));
}

/** `owner` is the catalog itself, its member of group 1, or its host. */
export function findCatalog(owner: object): HostCatalog | undefined {
  return CATALOGS.get(owner);
}

export function isCatalog(owner: object): owner is Catalog<unknown> {
  return CATALOGS.has(owner) && "create" in owner;
}

/** Never settles if the host starts no catalog. */
export function untilCatalog(host: object): Promise<HostCatalog> {
  return new Promise((resolve) => {
    const found = findCatalog(host);
    if (found !== undefined) resolve(found);
    else WAITING.set(host, [...WAITING.get(host) ?? [], resolve]);
  });
}
