/**
 * The admin port: the library's admin app, with the server's tokens and metrics.
 *
 * @module
 */
import type { GroupHost } from "@balsa/raft";
import { adminApp, type AdminOptions } from "@balsa/raft/admin";
import { type Context, Hono, type Next } from "hono";
import type { AccessTokens } from "../internal.ts";
import { Metrics } from "./metrics.ts";

export const NO_ADMIN_TOKEN =
  "Cannot accept an admin request: the server has no token. Start it with --admin-token-file, or with --insecure if you trust all clients";

/** Settings of {@linkcode AdminPort}. */
export interface AdminPortOptions {
  /** How long a request waits for a leader and a quorum, in milliseconds. */
  readonly timeoutMs: number;
  /**
   * Host names of this server. Requests that need no token, except health
   * checks, must use one of them, an IP address or `localhost`.
   */
  readonly hostNames: readonly string[];
  readonly tokens: AccessTokens;
  /** Disables backups and cluster changes. Only for a server without tokens. */
  readonly refusesAdmin: boolean;
}

/** Serves until the host has read its log, which can take minutes. */
const STARTING = new Hono()
  .use((c, next) => {
    c.header("cache-control", "no-store");
    return next();
  })
  .get("/livez", (c) => c.json({ alive: true }))
  .all("*", (c) => {
    const isRead = ["GET", "HEAD", "OPTIONS"].includes(c.req.method);
    const error = {
      code: "starting",
      message: "Cannot serve: the member is starting",
      outcome: isRead ? undefined : "notAppended",
    };
    return c.json({ error }, 503, { "retry-after": "1" });
  });

/** Handles the requests of operators, load balancers and Prometheus. */
export class AdminPort {
  /** The metrics that the server adds to those of the host. */
  readonly metrics: Metrics = new Metrics();
  readonly #options: AdminPortOptions;
  #app: Pick<Hono, "fetch" | "request"> = STARTING;

  constructor(options: AdminPortOptions) {
    this.#options = options;
  }

  /** Handles a request; never throws. */
  readonly fetch = (request: Request): Response | Promise<Response> =>
    this.#app.fetch(request);

  /** Adds the admin routes, which work even before the member has started. */
  serve(host: GroupHost): void {
    const { hostNames, refusesAdmin, timeoutMs } = this.#options;
    const admin = adminApp(host, {
      ...accessOptions(this.#options),
      hostNames,
      timeoutMs,
      title: "etcd cluster",
    });
    const app = new Hono();
    if (refusesAdmin) app.use(explainRefusal);
    this.#app = app
      .get("/metrics", async (c, next) => {
        // The admin app checks the token.
        await next();
        if (!c.res.ok) return;
        const parts = [this.metrics.render(), c.res.text()];
        replaceBody(c, (await Promise.all(parts)).join(""));
      })
      .route("/", admin)
      .notFound((c) => admin.fetch(c.req.raw));
  }

  /** Returns the text of `/metrics`, for a caller that checks access itself. */
  async renderMetrics(): Promise<string> {
    const [token = ""] = this.#options.tokens.client?.() ?? [];
    const headers = { authorization: `Bearer ${token}` };
    return await (await this.#app.request("/metrics", { headers })).text();
  }
}

/** Without an admin token, the client token also grants admin access. */
function accessOptions(
  { refusesAdmin, tokens: { admin, client } }: AdminPortOptions,
): AdminOptions {
  if (admin && client) return { token: admin, readToken: client };
  if (admin) return { token: admin, anonymous: "read" };
  if (client) return { token: client };
  // Without a client token, the etcd port shows everyone more than this.
  return refusesAdmin ? { anonymous: "read" } : { insecure: true };
}

/** The library's advice names its own option, which operators cannot set. */
async function explainRefusal(c: Context, next: Next): Promise<void> {
  await next();
  if (c.res.status !== 403) return;
  const { error } = await c.res.clone().json();
  if (error.code !== "forbidden") return;
  const explained = { ...error, message: NO_ADMIN_TOKEN };
  replaceBody(c, JSON.stringify({ error: explained }));
}

function replaceBody(c: Context, text: string): void {
  const body = new TextEncoder().encode(text);
  const { headers, status } = c.res;
  headers.set("content-length", `${body.length}`);
  c.res = new Response(body, { headers, status });
}
