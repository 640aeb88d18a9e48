/**
 * Lets the admin app find the catalog of a host, which may start after the app.
 *
 * @module
 */
import type { GroupId } from "../core/types.ts";
import type { AnyGroup, GroupHost } from "../host/raft_group.ts";
import type { Catalog } from "./types.ts";

/** A catalog as operators see it: its members also appear before it is ready. */
export interface HostCatalog {
  readonly catalog: Catalog<AnyGroup>;
  named(name: string): AnyGroup | undefined;
  numbered(group: GroupId): AnyGroup | undefined;
}

/** The catalogs by their hosts, and by the members of their own groups. */
export const CATALOGS: WeakMap<GroupHost | AnyGroup, HostCatalog> =
  new WeakMap();
