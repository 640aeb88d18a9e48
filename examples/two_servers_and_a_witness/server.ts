// One of the two servers of a replicated counter, for Deno and Bun. Its clients,
// the other server and the witness all use one HTTP port.
import process from "node:process";
import { defineMachine, isRaftError } from "@balsa/raft";
import { refuseForeignPages } from "@balsa/raft/admin";
import { shutDownOnSignal, startMember } from "@balsa/raft/member";
import {
  bunHandler,
  WebSocketTransport,
} from "@balsa/raft/transports/websocket";
import { Hono } from "hono";
import { except } from "hono/combine";
import * as z from "zod";
import { clusterOf } from "./cluster.ts";

const { members, secret } = clusterOf(process.env);
const env = z.object({
  PORT: z.coerce.number(),
  ADDRESS: z.string().optional(), // the public URL, behind a proxy
  DATA_DIRECTORY: z.string().optional(),
}).parse(process.env);

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
  queries: { total: (state) => state.total },
});

// With idleMs, an idle group closes its sockets, so the witness can hibernate.
const transport = new WebSocketTransport({ secret, idleMs: 2_000 });
// The first start waits for the other members, and they need the server below.
const counter = startMember({
  address: env.ADDRESS ?? `ws://127.0.0.1:${env.PORT}/raft`,
  members,
  directory: env.DATA_DIRECTORY ?? `witness-data/${env.PORT}`,
  machine: newCounter(),
  transport,
});

let isReady = false;
counter.then((it) => it.ready).then(() => isReady = true, () => {});

const app = new Hono();
app.use(refuseForeignPages(env.ADDRESS ? [new URL(env.ADDRESS).hostname] : []));
// While this server catches up after a start, the other one can respond sooner.
app.use("/", async (c, next) => {
  if (isReady) return await next();
  const body = { message: "The member is starting", outcome: "notAppended" };
  return c.json(body, 503, { "cache-control": "no-store" });
});
app.use(except("/raft", async (c, next) => {
  if (new URL(c.req.url).search) {
    return c.json({ message: "Expected no query parameters" }, 400);
  }
  await next();
  c.header("cache-control", "no-store");
  // Let a proxy give up its connections before the process exits.
  if ((await counter).status().draining) c.header("connection", "close");
}));
app.get("/", async (c) => c.json(await (await counter).queries.total()));
app.post("/", async (c) => c.json(await (await counter).commands.add(1)));
app.get("/explain", async (c) => c.json((await counter).explain()));
app.get("/status", async (c) => c.json((await counter).status()));
app.onError((error, c) => {
  const { message } = error;
  if (!isRaftError(error)) return c.json({ message }, 500);
  return c.json({ message, outcome: error.outcome }, error.httpStatus);
});

app.use("/raft", async (c, next) => {
  if (!transport.isAuthorized(c.req.url)) return c.body(null, 403);
  await next();
});
const listen = { hostname: "127.0.0.1", port: env.PORT };
if ("Deno" in globalThis) {
  app.get("/raft", (c) => {
    const { socket, response } = Deno.upgradeWebSocket(c.req.raw);
    transport.accept(socket);
    return response;
  });
  Deno.serve(listen, app.fetch);
} else {
  app.get("/raft", (c) => c.body(null, server.upgrade(c.req.raw) ? 200 : 426));
  const server = Reflect.get(globalThis, "Bun").serve({
    ...listen,
    // Without a Host header, as in HAProxy's health checks, the URL is relative.
    fetch: (request: Request) =>
      app.fetch(
        request.url.startsWith("/")
          ? new Request(`http://localhost${request.url}`, request)
          : request,
      ),
    websocket: bunHandler(transport),
    idleTimeout: 30,
  });
}
shutDownOnSignal(await counter);
