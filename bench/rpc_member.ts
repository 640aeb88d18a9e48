/**
 * A member that serves one command through `rpcApp` and a hand-written route, and
 * a feed.
 *
 * @module
 */
import process from "node:process";
import { type DefinedMachine, defineMachine, Table } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { serve } from "@hono/node-server";
import { Hono } from "hono";
import * as z from "zod";
import type { Place, Served } from "./member_process.ts";

export const newStore: () => DefinedMachine<
  {
    put(row: { key: number; value: string }): number;
    announce(texts: string[]): void;
  },
  object,
  string
> = defineMachine({
  state: { rows: new Table<number, string>() },
  event: z.string(),
  commands: {
    announce: {
      input: z.array(z.string()),
      run: (_, texts, ctx) => texts.forEach((text) => ctx.emit(text)),
    },
    put: {
      input: z.object({ key: z.int(), value: z.string() }),
      run({ rows }, { key, value }, { id }) {
        rows.set(key, value);
        return id;
      },
    },
  },
});

export async function startRpcMember(place: Place): Promise<Served> {
  const member = await startMember({
    ...place,
    machine: newStore(),
    log: false,
  });
  const { fetch } = new Hono()
    .post(
      "/put",
      async (c) => c.json(await member.commands.put(await c.req.json())),
    )
    .route(
      "/rpc",
      rpcApp(member, {
        expose: ["put", "announce", "$watch"],
        authorize: () => "ada",
      }),
    );
  const port = await new Promise((resolve) =>
    serve({ fetch, hostname: "127.0.0.1", port: 0 }, (it) => resolve(it.port))
  );
  const cpuUs = () => {
    const { system, user } = process.cpuUsage();
    return system + user;
  };
  return { member, actions: { cpuUs, port: () => port } };
}
