/**
 * A member whose handlers loop forever on `step: 0`, and which serves them over
 * HTTP. Its argument is the JSON of its options and its HTTP port.
 *
 * @module
 */
import { writeSync } from "node:fs";
import process from "node:process";
import { serve } from "@hono/node-server";
import { Hono } from "hono";
import * as z from "zod";
import { defineMachine } from "../../../mod.ts";
import { shutDownOnSignal, startMember } from "../../../src/member/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";

const input = z.object({ step: z.number(), end: z.number().default(10) });

function walk({ end, step }: z.output<typeof input>): number {
  let at = 0;
  while (at < end) at += step;
  return at;
}

function pause(): void {
  writeSync(1, "pausing\n");
  process.kill(process.pid, "SIGSTOP");
}

const cache = new Map<number, number>();

export const newWalker = defineMachine({
  state: { total: 0 },
  commands: {
    add: { input, run: (state, it) => state.total += walk(it) },
    schedule: {
      input: z.int(),
      run(_, count, ctx) {
        for (let at = 0; at < count; at++) ctx.after(500, "add", { step: 0 });
      },
    },
    /** Adds 100, unless it finds a cache that an interrupted call has left behind. */
    fill: {
      input: z.object({ pauseIn: z.int().optional() }),
      run(state, { pauseIn }) {
        if (cache.size === 0) {
          for (let item = 0; item < 100; item++) {
            cache.set(item, walk({ step: 1, end: 1_000 }));
            if (item === 50 && pauseIn === process.pid) pause();
          }
        }
        state.total += cache.size;
        cache.clear();
      },
    },
  },
  queries: {
    walk: { input, run: (_, it) => walk(it) },
    total: (state) => state.total,
  },
});

const { directory, id, members, port } = JSON.parse(
  process.argv[2] ?? "",
);
const member = await startMember({
  directory,
  id,
  members,
  machine: newWalker(),
});
const rpc = rpcApp(member, {
  expose: ["add", "fill", "schedule", "walk", "total"],
  authorize: () => "anyone",
});
const app = new Hono()
  .get("/problems", (c) => c.json(member.problems()))
  .get("/role", (c) => c.json(member.status().role))
  .route("/", rpc);
const server = serve({ fetch: app.fetch, hostname: "127.0.0.1", port });
shutDownOnSignal(member, { server });
