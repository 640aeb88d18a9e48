/**
 * Calls each generic function, whose result depends on its arguments, with a
 * machine that uses every feature. This file is compiled, but never run.
 */
import {
  defineMachine,
  field,
  type GroupOf,
  HandlerError,
  isRaftError,
  RaftHost,
  Table,
} from "@balsa/raft";
import { adminApp, limitBodies } from "@balsa/raft/admin";
import { type Catalog, startCatalog } from "@balsa/raft/catalog";
import { connect } from "@balsa/raft/client";
import { KvMachine, withLock } from "@balsa/raft/machines/kv";
import { drainable, reloadable, startMember } from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { SimRandom, simulate } from "@balsa/raft/simulator";
import {
  connectDrizzle,
  createKyselyDialect,
  openDatabase,
} from "@balsa/raft/sqlite";
import { machineCases, startTestCluster } from "@balsa/raft/testing";
import { honoHandler } from "@balsa/raft/transports/websocket";
import { Hono } from "hono";
import * as z from "zod";

declare const anything: never;

export const users = new Table({
  key: z.tuple([z.string(), z.int()]),
  row: z.object({ email: z.email(), joinedAt: z.date() }),
  indexes: { byEmail: { on: [0, "email"], unique: true } },
});
export const byEmail = users.index("byEmail");
export const plan = field(z.enum(["free", "paid"]), "free");

export const newUsers = defineMachine({
  version: 2,
  migrations: { 2: { users: (row) => ({ ...row, joinedAt: new Date() }) } },
  state: { users, plan, notes: new Table<string, string>(), welcomed: 0 },
  event: z.object({ joined: z.int() }),
  tasks: {
    welcome: { input: z.email(), report: "countWelcome" },
    cleanUp: {},
  },
  commands: {
    join: {
      input: z.email(),
      run({ users }, email, ctx) {
        if (ctx.caller === undefined) throw new HandlerError("anonymous");
        users.set([ctx.caller, ctx.id], { email, joinedAt: new Date() });
        ctx.emit({ joined: ctx.id });
        ctx.after(0, "welcome", email);
        return { timer: ctx.after(1_000, "upgrade"), term: ctx.term };
      },
    },
    upgrade: { run: (state) => state.plan = "paid" },
    countWelcome: { input: z.int(), run: (state, n) => state.welcomed += n },
  },
  queries: {
    all: ({ users }, _, { cursor }) => ({ rows: [...users.entries()], cursor }),
    note: { input: z.string(), run: ({ notes }, key) => notes.get(key) },
  },
});

export const state = newUsers().inspect((state) => state);
export const member = await startMember({ machine: newUsers() });
export const getMember = reloadable("users", () => Promise.resolve(member));
export const client = connect<typeof newUsers>("/rpc");
export const cluster = await startTestCluster(newUsers);
export const restarted = await cluster.restart(1, newUsers);
export const rpc = rpcApp(member, { expose: ["join"], authorize: () => "a" });
export const admin = adminApp(member);
export const app = new Hono().route("/rpc", rpc).route("/admin", admin);

const host = await RaftHost.start(anything);
export const tenants = rpcApp(host, {
  newMachine: newUsers,
  expose: ["join"],
  authorize: ({ group }) => group,
});
export const catalog = await startCatalog(host, {
  newMachine: () => newUsers(),
});
export const kvCatalog = await startCatalog(host, {
  newMachine: () => new KvMachine(),
});
catalog satisfies Catalog<GroupOf<typeof newUsers>>;
const machine = new KvMachine();
export const kv = await host.startGroup({ group: 1, id: 1, machine });
export const locked = withLock(kv, machine, anything, (...args) => args);

declare const error: unknown;
export const timeout = isRaftError(error, "timeout") ? error : undefined;
export const handler = drainable(() => new Response());
export const body = limitBodies(anything, anything).json(anything, String);
export const cases = machineCases(anything);
export const events = honoHandler(anything, anything);
export const run = await simulate({
  machine: newUsers,
  next: () => anything,
  seed: 1,
});
export const picked = new SimRandom(1).pick([plan]);
export const shuffled = new SimRandom(1).shuffle([plan]);

export const db = await openDatabase(anything);
export const written = await db.run("");
export const rows = await db.all("");
export const row = await db.get("");
export const results = await db.batch([]);
export const transaction = await db.transaction((tx) => tx);
export const orm = connectDrizzle(db, anything);
export const dialect = createKyselyDialect(db, anything);
