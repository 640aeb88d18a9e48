/** One member of a replicated job queue. README.md says how to run it. */
import process from "node:process";
import { parseListenAddress, splitList } from "@balsa/raft";
import {
  adminApp,
  refuseForeignPages,
  scheduleBackups,
} from "@balsa/raft/admin";
import {
  exitWithError,
  shutDownOnSignal,
  startMember,
} from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { serve } from "@hono/node-server";
import { Hono } from "hono";
import { except } from "hono/combine";
import { cors } from "hono/cors";
import * as z from "zod";
import { newQueue } from "./machine.ts";
import page from "./page.html" with { type: "text" };

// This import is dynamic so that a type check needs no `build:queue:page`.
const script = await import("../../dist/queue_page.js", {
  with: { type: "text" },
});

const { data: env, error } = z.object({
  // Only these two settings differ between the servers.
  RAFT_ADDRESS: z.string(),
  HTTP_URL: z.url({ protocol: /^http$/ }),
  // A list of Raft addresses, or a DNS name with the expected number of servers.
  MEMBERS: z.string(),
  EXPECT: z.coerce.number().optional(),
  RAFT_SECRET: z.string(),
  ADMIN_TOKEN: z.string(),
  PUBLIC_URLS: z.string().transform(splitList)
    .pipe(z.array(z.url({ protocol: /^https?$/ }))).optional(),
  DEPLOYMENT: z.string().default("queue"),
  JOIN: z.string().trim().pipe(z.stringbool()).optional(),
  DATA_DIRECTORY: z.string().default("data"),
  BACKUP_DIRECTORY: z.string().min(1).optional(),
  ALERT_URL: z.url().optional(),
  DRAIN_MS: z.coerce.number().optional(),
}).safeParse(process.env);
if (error) {
  console.error(z.prettifyError(error));
  process.exit(2);
}

const queue = await startMember({
  address: env.RAFT_ADDRESS,
  clientAddress: env.HTTP_URL,
  members: env.EXPECT === undefined
    ? splitList(env.MEMBERS)
    : { dns: env.MEMBERS, expect: env.EXPECT },
  secret: env.RAFT_SECRET,
  deployment: env.DEPLOYMENT,
  join: env.JOIN,
  directory: env.DATA_DIRECTORY,
  machine: newQueue(),
}).catch(exitWithError);
if (env.BACKUP_DIRECTORY) scheduleBackups(queue, { to: env.BACKUP_DIRECTORY });
queue.work({
  async alert(body, { attempt, signal }) {
    // Alerts that are retried forever would fill the store.
    if (env.ALERT_URL === undefined || attempt > 60) return;
    const reply = await fetch(env.ALERT_URL, { method: "POST", body, signal });
    await reply.body?.cancel();
    if (!reply.ok) throw new Error(`ALERT_URL responded with ${reply.status}`);
  },
}).catch(exitWithError);

const { hostname, port } = parseListenAddress(env.HTTP_URL);
const urls = (env.PUBLIC_URLS ?? [env.HTTP_URL]).map((url) => new URL(url));
const origins = urls.map((url) => url.origin);
const rpc = rpcApp(queue, {
  expose: ["add", "claim", "ack", "stats", "list", "cursor", "$watch"],
  authorize: () => "anyone",
});

const app = new Hono();
app.route("/admin", adminApp(queue, { token: env.ADMIN_TOKEN, title: "Jobs" }));
// The pages of all members may call this one, but other websites may not.
app.use(cors({ origin: origins, maxAge: 600 }));
app.use(except(
  (c) => origins.includes(c.req.header("origin") ?? ""),
  refuseForeignPages([hostname, ...urls.map((url) => url.hostname)]),
));
app.route("/rpc", rpc);
app.use((c, next) => {
  c.header("cache-control", "no-store"); // A deployment can change all of these.
  return next();
});
app.get("/", (c) => c.html(page));
app.get(
  "/page.js",
  (c) => c.body(script.default, 200, { "content-type": "text/javascript" }),
);
// HTTP_URL may be unreachable for a browser, as 0.0.0.0 is.
app.get("/origins", (c) => c.json(env.PUBLIC_URLS ? origins : []));

const server = serve({ fetch: app.fetch, hostname, port });
console.log(`Member ${queue.id}: ${env.HTTP_URL}, dashboard at /admin`);
shutDownOnSignal(queue, { server, drainMs: env.DRAIN_MS });
