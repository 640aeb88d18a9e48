/**
 * The middleware that decides whether and where a request is served.
 *
 * @module
 */
import type { MiddlewareHandler } from "hono";
import { createMiddleware } from "hono/factory";
import {
  checkAccess,
  GROUP_PARAMETER,
  hasAccess,
  NOT_CACHED,
  Problem,
  refuseCrossOrigin,
  refuseUnknownHost,
  SAFE_METHODS,
} from "../internal/server.ts";
import type { KvContext, KvEnv } from "./context.ts";
import { FIRST_GROUP, GROUP_NUMBER } from "./group_stores.ts";
import {
  findMismatch,
  formatMemberName,
  MISDIRECTED,
  parseReceiver,
  RECEIVER,
  SENDER,
} from "./receiver.ts";
import { requestTarget } from "./target.ts";

type Middleware = MiddlewareHandler<KvEnv>;

const PROBE = /^\/(?:healthz|livez|(?:groups\/\d+\/)?readyz)$/;
/** Diagnostic routes, which must work even if the group has no quorum. */
const DIAGNOSTICS = /^\/groups\/\d+\/(?:members|record|explain)$/;

/**
 * Returns true for the routes that never need a token, because load balancers
 * and the address bars of browsers do not send one. The page at `/` contains no
 * data.
 */
export function isOpen(path: string): boolean {
  return path === "/" || path === "/openapi.json" || PROBE.test(path);
}

/** Forbids caching unless a handler allows it, and gives HEAD a length. */
export const defaultHeaders: Middleware = createMiddleware(async (c, next) => {
  c.header("cache-control", NOT_CACHED);
  await next();
  if (c.req.method !== "HEAD") return;
  if (!/json|text\/plain/.test(c.res.headers.get("content-type") ?? "")) return;
  const { byteLength } = await c.res.clone().arrayBuffer();
  c.res.headers.set("content-length", `${byteLength}`);
});

/** Refuses a request that names another member as its receiver. */
export const checkReceiver: Middleware = createMiddleware(async (c, next) => {
  const receiver = parseReceiver(requestTarget(c.req.raw, c.env));
  if (receiver === undefined) return await next();
  const { group: { id } } = await c.env.groups.first();
  const name = formatMemberName({ id, cluster: c.env.groups.cluster });
  const who = findMismatch(receiver, name);
  c.header(SENDER, name);
  if (who !== undefined) {
    const wanted = Number.parseInt(receiver, 10);
    throw new Problem(
      MISDIRECTED,
      "wrongMember",
      `Cannot serve a request for member ${wanted}: it has reached ${who}; give each member its own address with --advertise`,
    );
  }
  await next();
  // Set the header here, because a handler's own `Response` would lack it.
  c.res.headers.set(SENDER, name);
});

/** Prevents DNS rebinding, and cross-origin writes from browsers. */
export const checkSite: Middleware = createMiddleware(({ env, req }, next) => {
  const header = (name: string) => req.header(name);
  // Load balancers send health checks with any `Host` header.
  const isProbe = req.method === "OPTIONS" || PROBE.test(req.path);
  if (env.tokens.client === undefined && !isProbe) {
    refuseUnknownHost(header, env.hostNames);
  }
  if (!SAFE_METHODS.has(req.method)) refuseCrossOrigin(header);
  return next();
});

/** Requires the token of a client or of an administrator, if one is set. */
export const requireClient: Middleware = createMiddleware((c, next) => {
  // Load balancers send OPTIONS to check that a server is running.
  if (c.req.method !== "OPTIONS" && !isOpen(c.req.path)) {
    checkAccess(c.env.tokens, c.req.header("authorization"), "client");
  }
  return next();
});

export const NO_ADMIN_TOKEN =
  "Cannot accept an admin request: the server has no token. Start it with --admin-token-file, or with --insecure if you trust all clients";

/** Requires the token of an administrator, if one is set. */
export const requireAdmin: Middleware = createMiddleware((c, next) => {
  if (c.env.refusesAdmin) throw new Problem(403, "forbidden", NO_ADMIN_TOKEN);
  checkAccess(c.env.tokens, c.req.header("authorization"), "admin");
  return next();
});

/**
 * Returns a function that tells whether the token of a request is still valid.
 */
export function tokenCheck(c: KvContext): () => boolean {
  const [{ tokens }, sent] = [c.env, c.req.header("authorization")];
  return () => hasAccess(tokens, sent, "client");
}

/** Sets `store` to the group in the path, and waits for the group if needed. */
export const withStore: Middleware = createMiddleware(async (c, next) => {
  const text = c.req.param(GROUP_PARAMETER);
  if (text !== undefined && !GROUP_NUMBER.test(text)) return c.notFound();
  const group = text === undefined ? FIRST_GROUP : Number(text);
  const { groups } = c.env;
  c.set("store", groups.usable(group) ?? await groups.open(group, isStale(c)));
  await next();
});

function isStale({ req }: KvContext): boolean {
  return SAFE_METHODS.has(req.method) &&
    (DIAGNOSTICS.test(req.path) || req.query("consistency") === "stale");
}

/**
 * Prepares a request for the admin app: strips the `receiver` parameter, which
 * it would reject, and reads the body within this server's limits.
 */
export const forAdmin: Middleware = createMiddleware(async (c, next) => {
  const { headers, method, url: sent } = c.req.raw;
  const url = new URL(sent);
  if (method === "POST" || url.searchParams.has(RECEIVER)) {
    url.searchParams.delete(RECEIVER);
    const body = method === "POST" ? await c.env.bodies.read(c.req.raw) : null;
    c.req.raw = new Request(url, { method, headers, body });
  }
  await next();
});
