/**
 * A member that serves `rpcApp` and the admin API, for `routes.ts`. Its arguments
 * are the port for calls and its options.
 *
 * @module
 */
import process from "node:process";
import { serve } from "@hono/node-server";
import * as z from "zod";
import { defineMachine, Table } from "../../../mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";

export const newShop = defineMachine({
  state: { total: 0, rows: new Table<string, number>() },
  event: z.int(),
  commands: {
    count: {
      run(state, _, { emit }) {
        emit(++state.total);
        emit(++state.total);
        state.rows.set("a", state.total);
        return state.total;
      },
    },
    order: {
      input: z.array(z.object({ a: z.string(), b: z.int(), c: z.date() })),
      run() {},
    },
    echo: { input: z.unknown(), run: (_, input) => input },
  },
  queries: { cursor: (_state, _: void, { cursor }) => cursor },
});

const [port, options = ""] = process.argv.slice(2);
const given: { directory: string } = JSON.parse(options);
const member = await startMember({ ...given, machine: newShop() });
await member.ready;
const { fetch } = rpcApp(member, {
  expose: ["count", "order", "echo", "cursor", "$watch"],
  authorize: ({ request }) => request.headers.get("user"),
}).get("/probe", (c) => {
  const { leader, term } = member.status();
  return c.json({ leader, term, bytes: process.memoryUsage().rss });
});
serve({ fetch, hostname: "127.0.0.1", port: Number(port) });
