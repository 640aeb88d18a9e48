/**
 * What all member programs of `cluster.ts` share. Their argument is the options
 * of `openDatabase` as JSON. They end when their input ends.
 *
 * @module
 */
import process from "node:process";
import { type Database, openDatabase } from "../../../../src/sqlite/mod.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { sleep } from "../../waiting.ts";
import { serveCalls } from "../rpc.ts";

/** The calls of every member. */
export type BaseCalls = ReturnType<typeof baseCalls>;

let maxDelayMs = 0;

function baseCalls(db: Database) {
  type Values = Parameters<Database["run"]>[1];
  type Wait = { readonly timeoutMs?: number };
  const { group } = db;
  return {
    run: (sql: string, values?: Values) => db.run(sql, values),
    all: (sql: string, values?: Values, wait?: Wait) =>
      db.all(sql, values, wait),
    batch: (list: Parameters<Database["batch"]>[0], wait?: Wait) =>
      db.batch(list, wait),
    exec: db.exec.bind(db),
    migrate: db.migrate.bind(db),
    vacuum: () => db.vacuum(),
    status: () => group.status(),
    problems: () => group.problems(),
    snapshot: () => group.snapshot(),
    lead: () => group.transferLeadership(group.id),
    changeMembership: group.changeMembership.bind(group),
    /** Delays each outgoing message by a random time up to `ms`. */
    delay: (ms: number) => void (maxDelayMs = ms),
  };
}

/** Not every kernel can delay packets. Like TCP, this keeps their order. */
function delayingTransport(): TcpTransport {
  const transport = new TcpTransport({ secret: "s".repeat(32) });
  const send = transport.send.bind(transport);
  const queues = new Map<string, Promise<void>>();
  transport.send = (to, envelopes) => {
    if (maxDelayMs === 0 && !queues.has(to)) return send(to, envelopes);
    const copy = structuredClone(envelopes);
    const due = sleep(maxDelayMs * Math.random() ** 8);
    const sent = Promise.all([queues.get(to), due]).then(() => {
      if (queues.get(to) === sent) queues.delete(to);
      send(to, copy);
    });
    queues.set(to, sent);
    return true;
  };
  return transport;
}

/** Runs a member that also has the calls that `callsOf` returns. */
export async function serve(callsOf: (db: Database) => object): Promise<void> {
  const options = JSON.parse(process.argv[2] ?? "");
  await using db = await openDatabase({
    ...options,
    transport: delayingTransport(),
  });
  const calls = { ...baseCalls(db), ...callsOf(db) };
  await serveCalls((name, args) => Reflect.get(calls, name)(...args));
}
