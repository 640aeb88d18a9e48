/** The HTTP interface of a member. Any member accepts any request. */
import { adminApp, limitBodies, refuseForeignPages } from "@balsa/raft/admin";
import type { Catalog } from "@balsa/raft/catalog";
import type { KvMachine } from "@balsa/raft/machines/kv";
import { type Context, Hono, type MiddlewareHandler } from "hono";
import { bearerAuth } from "hono/bearer-auth";
import { methodNotAllowed } from "hono/method-not-allowed";
import { Refusal, respondToError } from "./errors.ts";
import { clusterRoutes } from "./routes/clusters.ts";
import { keyRoutes } from "./routes/keys.ts";
import { leaseRoutes } from "./routes/leases.ts";
import { transactionRoutes } from "./routes/transactions.ts";
import { watchRoutes } from "./routes/watches.ts";
import { parseAddress, type Settings } from "./settings.ts";
import { redirectToLeader, type Store } from "./store.ts";

const MAX_BODY_BYTES = 1024 * 1024;

export interface AppParts {
  readonly catalog: Catalog<Store>;
  /** The state machine of `catalog.member`. */
  readonly machine: KvMachine;
  readonly settings: Settings;
  /** Aborts when the server begins to close. */
  readonly closing: AbortSignal;
}

/** Serves requests until the member has started. */
export const startingApp: Hono = new Hono()
  .get("/healthz", (c) => c.json({ alive: true }))
  .all("*", refuseWhileStarting)
  .onError(respondToError);

export function createApp(parts: AppParts): Hono {
  const { catalog, closing, machine, settings } = parts;
  const { adminTokenFile: adminToken, tokenFile: token } = settings;
  const hostNames = [parseAddress(settings.advertise ?? settings.http).host];
  const store = catalog.member;
  // Routing on the encoded path lets a key contain anything, even a line break.
  const app = new Hono({ getPath: ({ url }) => new URL(url).pathname });

  // The dashboard, /status, /readyz, /metrics and everything that the `balsa`
  // command needs. It checks access itself, so it precedes our middleware.
  const admin = adminApp(catalog, {
    ...adminToken && { token: adminToken },
    ...token && { readToken: token },
    insecure: settings.insecure && !adminToken && !token,
    hostNames,
    timeoutMs: settings.timeout,
    title: "Key-value cluster",
  });
  app.route("/", admin);
  app.get("/healthz", (c) => c.json({ alive: true }));

  // Without a token, at least keep other websites from using a visitor's browser.
  const tokens = [token, adminToken].filter((it) => it !== undefined);
  app.use(
    token ? bearerAuth({ token: tokens }) : refuseForeignPages(hostNames),
  );
  if (adminToken) app.post("/clusters", bearerAuth({ token: adminToken }));
  app.use(checkRequest, methodNotAllowed({ app, onMethodNotAllowed }));

  // While this member catches up after a start, another one can respond sooner.
  let isReady = false;
  store.ready.then(() => isReady = true, () => {});
  app.use((c, next) => {
    const isStaleRead = ["GET", "HEAD"].includes(c.req.method) &&
      c.req.query("consistency") === "stale";
    return isReady || isStaleRead ? next() : refuseWhileStarting();
  });

  // No body, however large or fragmented, may delay the heartbeats.
  const bodies = limitBodies(store, MAX_BODY_BYTES);
  app.route("/", keyRoutes(store, bodies));
  app.route("/", transactionRoutes(store, bodies));
  app.route("/", watchRoutes(store, machine, closing));
  app.route("/", leaseRoutes(store, bodies));
  app.route("/", clusterRoutes(catalog, bodies));

  app.notFound((c) => {
    const message = `There is no route ${c.req.path}`;
    return respondToError(new Refusal(404, "unknownRoute", message), c);
  });
  app.onError((error, c) =>
    redirectToLeader(error, c, store) ?? respondToError(error, c)
  );
  return app;
}

function refuseWhileStarting(): never {
  throw new Refusal(503, "starting", "The member is starting");
}

const checkRequest: MiddlewareHandler = (c, next) => {
  try {
    // Hono leaves malformed escapes undecoded, so two URLs could name one key.
    decodeURIComponent(c.req.url);
  } catch {
    throw new Refusal(400, "badRequest", "Expected percent-encoded UTF-8");
  }
  // A resumed upload would replace the value with its tail (RFC 9110, 14.5).
  if (c.req.header("content-range") !== undefined) {
    throw new Refusal(400, "badRequest", "Content-Range is not supported");
  }
  return next();
};

function onMethodNotAllowed(c: Context, methods: string[]): Response {
  const allow = methods.join(", ");
  c.header("allow", allow);
  const message = `Cannot ${c.req.method} ${c.req.path}: expected ${allow}`;
  return respondToError(new Refusal(405, "wrongMethod", message), c);
}
