/** One member of a replicated job queue. README.md says how to run it. */
import process from "node:process";
import { HandlerError, isRaftError } from "@balsa/raft";
import { adminApp, refuseForeignPages } from "@balsa/raft/admin";
import {
  exitWithError,
  shutDownOnSignal,
  startMember,
} from "@balsa/raft/member";
import { serve } from "@hono/node-server";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import * as z from "zod";
import { newQueue } from "./machine.ts";
import { claimNext, streamEvents } from "./waiting.ts";

const { data: env, error } = z.object({
  // Only these two differ between the servers.
  RAFT_ADDRESS: z.string(),
  HTTP_URL: z.url({ protocol: /^http$/ }),
  // A list of Raft addresses, or a DNS name with the expected number of servers.
  MEMBERS: z.string(),
  EXPECT: z.coerce.number().optional(),
  RAFT_SECRET: z.string(),
  ADMIN_TOKEN: z.string(),
  HOST_NAMES: z.string().optional(),
  DEPLOYMENT: z.string().default("queue"),
  DATA_DIRECTORY: z.string().default("data"),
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
    ? env.MEMBERS.split(",")
    : { dns: env.MEMBERS, expect: env.EXPECT },
  secret: env.RAFT_SECRET,
  deployment: env.DEPLOYMENT,
  directory: env.DATA_DIRECTORY,
  machine: newQueue(),
}).catch(exitWithError);

const { hostname, port } = new URL(env.HTTP_URL);
const app = new Hono();
app.route("/admin", adminApp(queue, { token: env.ADMIN_TOKEN, title: "Jobs" }));
app.use(refuseForeignPages([hostname, ...env.HOST_NAMES?.split(",") ?? []]));
app.use(bodyLimit({ maxSize: 1 << 20 }));

// The machine's schemas check the bodies.
app.post("/jobs", async (c) => {
  const id = await queue.commands.add(await c.req.json());
  return c.json({ id }, 201);
});
app.post("/claims", async (c) => {
  const job = await claimNext(queue, await c.req.json(), c.req.raw.signal);
  return job === null ? c.body(null, 204) : c.json(job);
});
app.post("/acks", async (c) => {
  await queue.commands.ack(await c.req.json());
  return c.body(null, 204);
});
app.get("/stats", async (c) => c.json(await queue.queries.stats()));
app.get("/dead", async (c) => {
  const after = Number(c.req.query("after") ?? 0);
  return c.json(await queue.queries.deadLetters(after));
});
app.get("/events", (c) => streamEvents(queue, c));

app.onError((error, c) => {
  const { message } = error;
  if (error instanceof HandlerError && error.code === "lost") {
    return c.json({ message }, 409);
  }
  if (error instanceof SyntaxError || error instanceof z.ZodError) {
    return c.json({ message }, 400);
  }
  if (isRaftError(error)) {
    return c.json({ message, outcome: error.outcome }, error.httpStatus);
  }
  if ("getResponse" in error) return error.getResponse();
  console.error(error);
  return c.body(null, 500);
});

const server = serve({ fetch: app.fetch, hostname, port: Number(port || 80) });
console.log(`Member ${queue.id}: the dashboard is at ${env.HTTP_URL}/admin`);
shutDownOnSignal(queue, { close: () => server.close(), drainMs: env.DRAIN_MS });
