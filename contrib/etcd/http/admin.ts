/**
 * The library's admin app, and the server's additions to it.
 *
 * @module
 */
import type { GroupHost } from "@balsa/raft";
import type { Traffic } from "@balsa/raft/admin";
import { Hono } from "hono";
import {
  createApp,
  GROUP_PARAMETER,
  parseAdminOptions,
  SAFE_METHODS,
} from "../internal/server.ts";
import { withoutTags } from "./conditions.ts";
import type { KvContext, KvEnv, Services } from "./context.ts";
import { groupChanges } from "./groups.ts";
import {
  forAdmin,
  NO_ADMIN_TOKEN,
  requireAdmin,
  runSteps,
  withStore,
} from "./middleware.ts";

/** Routes that wait for their group. The others also work during startup. */
const GROUP_PATHS = [
  "/members",
  "/leader",
  "/snapshot",
  "/backup",
  "/clients/*",
];
/** Matches data requests, as opposed to admin requests. */
const DATA_PATH = /^(?:\/groups\/\d+)?\/(?:kv|txn|batch)(?![^/])/;
const STORE_FULL = 507;

/** Creates the library's admin app with the tokens and names of the server. */
export function createAdmin(
  host: GroupHost,
  { groups, hostNames, refusesAdmin, tokens: { admin, client } }: Services,
  options: { readonly timeoutMs: number; readonly traffic: Traffic },
): Hono {
  const token = admin ?? client;
  const settings = parseAdminOptions({
    ...options,
    ...token
      ? { token, anonymous: client ? "none" : "read" }
      : { insecure: !refusesAdmin },
    ...admin && client && { readToken: client },
    hostNames,
    title: "Key-value cluster",
    namesAreNumbers: true,
  });
  return createApp(host, settings, {
    changes: groupChanges(groups),
    lacksTables: true,
    noTokenMessage: NO_ADMIN_TOKEN,
  });
}

/** The middleware in front of the admin app. */
export const beforeAdmin: Hono<KvEnv> = new Hono<KvEnv>()
  .get("/groups", runSteps([withStore]))
  .post("/groups", runSteps([requireAdmin, withStore, withoutTags]))
  .delete("/groups/:name", runSteps([requireAdmin, withStore, withoutTags]))
  .get("/restart-plan", runSteps([withStore]))
  .get(`/groups/:${GROUP_PARAMETER}/explain`, runSteps([withStore]));
for (const path of GROUP_PATHS) {
  const middleware = runSteps([withStore, withoutTags]);
  beforeAdmin.use(path, middleware);
  beforeAdmin.use(`/groups/:${GROUP_PARAMETER}${path}`, middleware);
}
beforeAdmin.use(runSteps([forAdmin]));

/**
 * Counts data requests for the dashboard's charts. The host's own counters
 * would see a whole batch as one request.
 */
export function countTraffic(
  traffic: Traffic,
  { req, res: { status } }: KvContext,
  ms: number,
): void {
  // A full store is not a failure of the cluster. The page shows it
  // separately.
  if (status === STORE_FULL || !DATA_PATH.test(req.path)) return;
  // Only read batches have a `consistency` parameter.
  const isRead = SAFE_METHODS.has(req.method) || req.query("consistency");
  const kind = isRead ? "read" : "write";
  if (status >= 500) traffic.failed(kind);
  else traffic.succeeded(kind, ms);
}
