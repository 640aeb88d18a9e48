/**
 * The members of `distant.ts`. Their action `time` returns the median latency of
 * a load in milliseconds.
 *
 * @module
 */
import { defineMachine, Table } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { openDatabase } from "@balsa/raft/sqlite";
import * as z from "zod";
import type { Place, Served } from "./member_process.ts";
import { spread } from "./stats.ts";

const KEYS = 1_000;
const VALUE = new Uint8Array(256);
const INSERT = "INSERT INTO rows(value) VALUES(?)";
const LOAD = z.object({
  work: z.string(),
  callers: z.int(),
  seconds: z.number(),
});

const newStore = defineMachine({
  state: { rows: new Table<number, Uint8Array>() },
  commands: {
    put: {
      input: z.tuple([z.int(), z.instanceof(Uint8Array)]),
      run: ({ rows }, [key, value]) => void rows.set(key, value),
    },
    // The sender cannot tell the size of this effect from the input.
    fill: {
      input: z.int(),
      run: ({ rows }, key) => void rows.set(key, new Uint8Array(4_096)),
    },
  },
  queries: { get: { input: z.int(), run: ({ rows }, key) => rows.get(key) } },
});

export async function startDistantStore(place: Place): Promise<Served> {
  const member = await startMember({
    ...place,
    tcp: { ...place.tcp, insecure: true },
    machine: newStore(),
    log: false,
  });
  const time = timer({
    write: (key) => member.commands.put([key, VALUE]),
    fill: (key) => member.commands.fill(key),
    read: (key) => member.queries.get(key),
  });
  return { member, actions: { time } };
}

export async function startDistantDatabase(place: Place): Promise<Served> {
  const db = await openDatabase({ ...place, log: false });
  const create = () => db.exec("CREATE TABLE rows(value BLOB)");
  const time = timer({
    statement: () => db.run(INSERT, [VALUE]),
    transaction: () =>
      db.transaction(async (tx) => {
        await tx.get("SELECT max(rowid) FROM rows");
        await tx.run(INSERT, [VALUE]);
      }),
  });
  return { member: db.group, actions: { create, time } };
}

function timer(
  calls: Record<string, (key: number) => Promise<unknown>>,
): (load: unknown) => Promise<number> {
  return async (load) => {
    const { callers, seconds, work } = LOAD.parse(load);
    const call = calls[work];
    if (call === undefined) throw new Error(`There is no work "${work}"`);
    const endsAt = performance.now() + 1_000 * seconds;
    const took: number[] = [];
    let count = 0;
    await Promise.all(Array.from({ length: callers }, async () => {
      while (performance.now() < endsAt) {
        const startedAt = performance.now();
        await call(count++ % KEYS);
        took.push(performance.now() - startedAt);
      }
    }));
    return spread(took).median;
  };
}
