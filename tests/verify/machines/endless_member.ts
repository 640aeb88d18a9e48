/**
 * A member whose handlers loop forever on `step: 0`, and which serves them over
 * HTTP. Its argument is the JSON of its options and its HTTP port.
 *
 * @module
 */
import process from "node:process";
import { serve } from "@hono/node-server";
import { Hono } from "hono";
import * as z from "zod";
import { defineMachine } from "../../../mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";

const input = z.object({ step: z.number(), end: z.number().default(10) });

function walk({ end, step }: z.output<typeof input>): number {
  let at = 0;
  while (at < end) at += step;
  return at;
}

export const newWalker = defineMachine({
  state: { total: 0 },
  commands: { add: { input, run: (state, it) => state.total += walk(it) } },
  queries: {
    walk: { input, run: (_, it) => walk(it) },
    total: (state) => state.total,
  },
});

const { alwaysGuard, directory, id, members, port } = JSON.parse(
  process.argv[2] ?? "",
);
const member = await startMember({
  directory,
  id,
  members,
  machine: newWalker(),
  tuning: { alwaysGuard },
});
const rpc = rpcApp(member, {
  expose: ["add", "walk", "total"],
  authorize: () => "anyone",
});
const app = new Hono()
  .get("/problems", (c) => c.json(member.problems()))
  .route("/", rpc);
serve({ fetch: app.fetch, hostname: "127.0.0.1", port });
