/**
 * A member with an index, tasks and an HTTP server for live queries. Its argument
 * is the JSON of its options and its HTTP port.
 *
 * @module
 */
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { serve } from "@hono/node-server";
import { Hono } from "hono";
import * as z from "zod";
import { defineMachine, Table } from "../../../mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";

const Receipt = z.object({ to: z.string() });

export const newMailer = defineMachine({
  state: {
    receipts: new Table({
      key: z.int(),
      row: Receipt,
      indexes: { byTo: { on: ["to"] } },
    }),
  },
  tasks: { send: { input: z.string(), report: "sent", timeoutMs: 600_000 } },
  commands: {
    mail: {
      input: z.array(z.string()),
      run: (_, all, ctx) => all.map((to) => ctx.after(0, "send", to)),
    },
    sent: {
      input: Receipt,
      run: ({ receipts }, receipt) => void receipts.set(receipts.size, receipt),
    },
  },
  queries: {
    receipts: ({ receipts }) => [...receipts.index("byTo").values()],
  },
});

const { directory, id, members, port } = JSON.parse(process.argv[2] ?? "");
const machine = newMailer();
const member = await startMember({ directory, id, members, machine });
void member.work({
  async send(to, { attempt, signal }) {
    console.log(`sending to ${to}`);
    const hangs = attempt === 1 && to.startsWith("hangs");
    await sleep(hangs ? 600_000 : 50, undefined, { signal });
    if (to === "crashes") process.kill(process.pid, "SIGKILL");
    return { to };
  },
});
const rpc = rpcApp(member, {
  expose: ["mail", "receipts"],
  authorize: () => "anyone",
});
const app = new Hono()
  .get("/problems", (c) => c.json(member.problems()))
  .post("/lead", async (c) => {
    await member.transferLeadership(id);
    return c.json(true);
  })
  .route("/", rpc);
serve({ fetch: app.fetch, hostname: "127.0.0.1", port });
