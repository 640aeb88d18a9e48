/** Jest runs this file and the library in another realm than Node's own modules. */
import { defineMachine, Table } from "@balsa/raft";
import { connect } from "@balsa/raft/client";
import { startMember } from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";
import * as z from "zod";

const { expect, members, test } = globalThis;
const TIMEOUT_MS = 60_000;

const row = z.object({ at: z.date(), value: z.unknown() });
const newStore = defineMachine({
  state: {
    rows: new Table({ key: z.int(), row, indexes: { byTime: { on: ["at"] } } }),
  },
  commands: {
    put: {
      input: row,
      run: ({ rows }, row, ctx) => rows.set(ctx.id, structuredClone(row)),
    },
  },
  queries: {
    at: {
      input: z.date(),
      run: ({ rows }, at) => rows.index("byTime").get(at),
    },
  },
});

test("a test cluster stores the body of a request", async () => {
  const cluster = await startTestCluster(newStore);
  try {
    const { commands, queries } = cluster.member(1);
    const [at, value] = [new Date(1), await Response.json({ a: [{}] }).json()];
    expect(value).not.toBeInstanceOf(Object);
    await commands.put({ at, value });
    expect(await queries.at(at)).toStrictEqual({ at, value: { a: [{}] } });
  } finally {
    await cluster.stop();
  }
}, TIMEOUT_MS);

async function withMembers(use) {
  const all = await Promise.all(
    members.map((address, at) =>
      startMember({
        address,
        members,
        directory: `jest-${at}`,
        machine: newStore(),
      })
    ),
  );
  try {
    const app = rpcApp(all[0], {
      expose: ["put", "at"],
      authorize: () => "ada",
    });
    await use(all, connect("http://localhost", { fetch: app.request }));
  } finally {
    await Promise.all(all.map((member) => member.stop()));
  }
}

test("members restart from their snapshots and logs", async () => {
  const value = new Map([["a", [new Set([{}]), Uint8Array.of(1)]]]);
  const rows = [0, 1, 2].map((ms) => ({ at: new Date(ms), value }));
  await withMembers(async (all, client) => {
    for (const [at, member] of all.entries()) {
      await member.commands.put(structuredClone(rows[at]), {
        idempotencyKey: `key-${at}`,
      });
      expect(await member.snapshot()).toBeGreaterThan(0);
    }
    await client.commands.put(structuredClone(rows[2]));
  });
  await withMembers(async (all, client) => {
    for (const { queries } of [...all, client]) {
      for (const row of rows) {
        expect(await queries.at(structuredClone(row.at))).toStrictEqual(row);
      }
    }
  });
}, TIMEOUT_MS);
