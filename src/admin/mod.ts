/**
 * The HTTP interface for operators: a dashboard, health checks, metrics,
 * membership changes, snapshots, backups and a restart plan. The command line
 * `balsa` uses it. `docs/reference/admin-api.md` describes the routes.
 *
 * @example Mount the app in a service
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { adminApp } from "@balsa/raft/admin";
 * import { startMember } from "@balsa/raft/member";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 * import { assertEquals } from "@std/assert";
 * import { Hono } from "hono";
 *
 * const member = await startMember({
 *   id: 1,
 *   members: ["host-1:1"],
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 *   machine: defineMachine({ state: {}, commands: {} })(),
 * });
 * const token = crypto.randomUUID();
 * const app = new Hono();
 * app.route("/admin", adminApp(member, { token }));
 *
 * const headers = { authorization: `Bearer ${token}` };
 * const response = await app.request("/admin/status", { headers });
 * assertEquals((await response.json()).id, 1);
 * await member.stop();
 * ```
 *
 * @module
 */
import type { Hono } from "hono";
import { isCatalog } from "../catalog/registry.ts";
import type { Catalog } from "../catalog/types.ts";
import type { AnyGroup, GroupHost } from "../host/raft_group.ts";
import { isObject } from "../util/is_object.ts";
import { createApp } from "./app.ts";
import { ACTION, type AdminOptions, parseAdminOptions } from "./options.ts";

export { Traffic } from "./dashboard/traffic.ts";
export { refuseForeignPages } from "./foreign_pages.ts";
export type { AdminOptions, Tokens } from "./options.ts";

/**
 * A Hono app with untyped routes.
 *
 * @internal
 */
type HonoApp = Hono;
export {
  type BackupScheduleOptions,
  type BackupStore,
  scheduleBackups,
} from "./scheduled_backups.ts";

/**
 * Creates a Hono app for the operators of a member, or of a host or a catalog with
 * all its groups. Mount it under any path of another Hono app, or pass its `fetch` to a
 * server. Create it once on each member: the members ask each other over the Raft
 * transport, for example for the dashboard. It needs no cleanup.
 *
 * Without the option `token`, the app shows the state of the cluster, but changes
 * nothing and hands out no backups.
 *
 * @typeParam App Your `Hono` type, if it comes from another copy of Hono. This
 * can happen with JSR, which has no peer dependencies.
 * @throws {TypeError | RangeError} If an option is wrong, or for a `WorkerHost`.
 * @throws {RaftError} `unsupported` for a group of a `WorkerHost`.
 */
export function adminApp<
  App extends { fetch(request: Request): unknown } = HonoApp,
>(
  owner: AnyGroup | GroupHost | Catalog<unknown>,
  options?: AdminOptions,
): NoInfer<App>;
export function adminApp(
  owner: AnyGroup | GroupHost | Catalog<unknown>,
  options: AdminOptions = {},
): HonoApp {
  const settings = parseAdminOptions(options);
  const target = isCatalog(owner) ? owner.member : owner;
  if (!isMemberOrHost(target)) {
    throw new TypeError(
      `${ACTION}: expected a member, a catalog or a RaftHost. A WorkerHost is not supported`,
    );
  }
  if (!("host" in target)) return createApp(target, settings, {});
  if (settings.group !== undefined && settings.group !== target.group) {
    throw new RangeError(
      `${ACTION}: group is ${settings.group}, expected ${target.group}, the group of the member`,
    );
  }
  return createApp(target.host, settings, { member: target });
}

function isMemberOrHost(value: unknown): boolean {
  return isObject(value) && ("host" in value || "addMetrics" in value);
}
