// A replicated key-value store. `deno task example mini_kv` starts three members:
//
//   curl -X PUT 127.0.0.1:8031/kv/greeting -d hello
//   curl 127.0.0.1:8032/kv/greeting
//
// Kill any one of them, and the other two continue.
import process from "node:process";
import { defineMachine, HandlerError, isRaftError, Table } from "@balsa/raft";
import { refuseForeignPages } from "@balsa/raft/admin";
import { shutDownOnSignal, startMember } from "@balsa/raft/member";
import { serve } from "@hono/node-server";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { HTTPException } from "hono/http-exception";
import * as z from "zod";

const key = z.string().max(256);

// The leader validates the input of a command, runs its handler, and replicates
// the changes to the other members.
const newStore = defineMachine({
  state: { values: new Table({ key, row: z.string() }) },
  commands: {
    put: {
      input: z.object({ key, value: z.string() }),
      run({ values }, { key, value }) {
        values.set(key, value);
        // A command that throws changes nothing.
        if (values.size > 10_000) throw new HandlerError("The store is full");
      },
    },
    delete: { input: key, run: ({ values }, key) => values.delete(key) },
  },
  queries: { get: { input: key, run: ({ values }, key) => values.get(key) } },
});

const n = z.enum(["1", "2", "3"], "Pass 1, 2 or 3").parse(process.argv[2]);
const store = await startMember({
  address: `127.0.0.1:703${n}`,
  members: ["127.0.0.1:7031", "127.0.0.1:7032", "127.0.0.1:7033"],
  directory: `mini-data/${n}`,
  machine: newStore(),
});

// Any member takes any request. A command resolves when a majority has it on
// disk, and a query sees every command that has resolved, on whichever member.
const app = new Hono();
app.use(refuseForeignPages());
app.get("/kv/:key", async (c) => {
  const value = await store.queries.get(c.req.param("key"));
  return value === undefined ? c.notFound() : c.text(value);
});
app.put("/kv/:key", bodyLimit({ maxSize: 16_384 }), async (c) => {
  const value = await c.req.text();
  await store.commands.put({ key: c.req.param("key"), value });
  return c.body(null, 204);
});
app.delete("/kv/:key", async (c) => {
  const existed = await store.commands.delete(c.req.param("key"));
  return existed ? c.body(null, 204) : c.notFound();
});
app.onError((error, c) => {
  const { message } = error;
  if (error instanceof HTTPException) return error.getResponse();
  if (error instanceof HandlerError) return c.json({ message }, 507);
  if (!isRaftError(error)) return c.json({ message }, 500);
  // If the outcome is "unknown", the write may still take effect.
  return c.json({ message, outcome: error.outcome }, error.httpStatus);
});

const port = Number(`803${n}`);
const server = serve({ fetch: app.fetch, hostname: "127.0.0.1", port }, () => {
  console.log(`Member ${n} listens on port ${port}, as process ${process.pid}`);
});
shutDownOnSignal(store, { close: () => server.close() });
