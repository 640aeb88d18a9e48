/**
 * The middleware and the steps that decide whether and where a request is served.
 *
 * @module
 */
import type { Handler, Next } from "hono";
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
import type { KvContext, KvEnv, Step } from "./context.ts";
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

/** Combines steps and a handler. Without a handler, it returns middleware. */
export function runSteps(
  steps: readonly Step[],
  handler: Handler<KvEnv> = (_, next) => next(),
): Handler<KvEnv> {
  return async (c, next) => {
    for (const step of steps) {
      const pending = step(c);
      if (pending !== undefined) await pending;
    }
    return await handler(c, next);
  };
}

/** Checks every request, and forbids caching unless its handler allows it. */
export async function guard(c: KvContext, next: Next): Promise<void> {
  c.header("cache-control", NOT_CACHED);
  checkSite(c);
  const receiver = parseReceiver(requestTarget(c.req.raw, c.env));
  const name = receiver === undefined ? null : await checkReceiver(c, receiver);
  requireClient(c);
  await next();
  // Set the header again, because a handler's own `Response` would lack it.
  if (name !== null) c.res.headers.set(SENDER, name);
  if (c.req.method === "HEAD") await addLength(c.res);
}

/** A response to HEAD will have no body to take the length from. */
async function addLength(response: Response): Promise<void> {
  const type = response.headers.get("content-type") ?? "";
  if (!/json|text\/plain/.test(type)) return;
  const { byteLength } = await response.clone().arrayBuffer();
  response.headers.set("content-length", `${byteLength}`);
}

/** Refuses a request for another member, or returns the name of this one. */
async function checkReceiver(c: KvContext, receiver: string): Promise<string> {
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
  return name;
}

/** Prevents DNS rebinding, and cross-origin writes from browsers. */
function checkSite({ env, req }: KvContext): void {
  const header = (name: string) => req.header(name);
  // Load balancers send health checks with any `Host` header.
  const isProbe = req.method === "OPTIONS" || PROBE.test(req.path);
  if (env.tokens.client === undefined && !isProbe) {
    refuseUnknownHost(header, env.hostNames);
  }
  if (!SAFE_METHODS.has(req.method)) refuseCrossOrigin(header);
}

/** Requires the token of a client or of an administrator, if one is set. */
function requireClient(c: KvContext): void {
  // Load balancers send OPTIONS to check that a server is running.
  if (c.req.method !== "OPTIONS" && !isOpen(c.req.path)) {
    checkAccess(c.env.tokens, c.req.header("authorization"), "client");
  }
}

export const NO_ADMIN_TOKEN =
  "Cannot accept an admin request: the server has no token. Start it with --admin-token-file, or with --insecure if you trust all clients";

/** Requires the token of an administrator, if one is set. */
export function requireAdmin(c: KvContext): void {
  const { refusesAdmin, tokens } = c.env;
  if (refusesAdmin) throw new Problem(403, "forbidden", NO_ADMIN_TOKEN);
  checkAccess(tokens, c.req.header("authorization"), "admin");
}

/**
 * Returns a function that tells whether the token of a request is still valid.
 */
export function tokenCheck(c: KvContext): () => boolean {
  const [{ tokens }, sent] = [c.env, c.req.header("authorization")];
  return () => hasAccess(tokens, sent, "client");
}

/** Sets `store` to the group in the path, and waits for the group if needed. */
export function withStore(c: KvContext): void | Promise<void> {
  const text = c.req.param(GROUP_PARAMETER);
  if (text !== undefined && !GROUP_NUMBER.test(text)) refuseUnknownRoute(c);
  const group = text === undefined ? FIRST_GROUP : Number(text);
  const { groups } = c.env;
  const store = groups.usable(group);
  if (store !== undefined) return c.set("store", store);
  return groups.open(group, isStale(c)).then((store) => c.set("store", store));
}

/** @throws {Problem} 404. */
export function refuseUnknownRoute({ req }: KvContext): never {
  const message = `Cannot find ${req.path}: there is no such route`;
  throw new Problem(404, "unknownRoute", message);
}

function isStale({ req }: KvContext): boolean {
  return SAFE_METHODS.has(req.method) &&
    (DIAGNOSTICS.test(req.path) || req.query("consistency") === "stale");
}

/**
 * Prepares a request for the admin app: strips the `receiver` parameter, which
 * it would reject, and reads the body within this server's limits.
 */
export async function forAdmin(c: KvContext): Promise<void> {
  const { headers, method, url: sent } = c.req.raw;
  const url = new URL(sent);
  if (method === "POST" || url.searchParams.has(RECEIVER)) {
    url.searchParams.delete(RECEIVER);
    const body = method === "POST" ? await c.env.bodies.read(c.req.raw) : null;
    c.req.raw = new Request(url, { method, headers, body });
  }
}
