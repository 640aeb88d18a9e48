/**
 * A machine with one large table, in two releases.
 *
 * @module
 */
import { defineMachine, Table } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startMember } from "@balsa/raft/member";
import * as z from "zod";
import { pageSchema } from "../src/admin/routes/tables/schemas.ts";
import type { AnyGroup } from "../src/host/raft_group.ts";
import type { Place, Served } from "./member_process.ts";
import { encodeCbor } from "../src/codec/cbor.ts";
import { sleep } from "../tests/support/waiting.ts";

/** The kinds of keys: numbers that count up, or UUIDs. */
export const KEYS = ["ascending", "random"] as const;

/** Selects what a member runs. */
export interface LargeSetup {
  readonly keys: typeof KEYS[number];
  /** Version 2 renames a field of every row, and adds schemas. */
  readonly version: 1 | 2;
}

/** The members compare their states this many milliseconds after a write. */
export const STATE_CHECK_MS = 500;

const ROWS_PER_COMMAND = 100;
const CALLERS = 8;
const SINGLE_ROW_CALLERS = 256;
const POLL_MS = 50;
const TEXT = "t".repeat(32);
const SCHEMAS = {
  key: z.union([z.int(), z.string()]),
  row: z.object({ text: z.string(), addedAt: z.int(), tries: z.int() }),
};

function keyOf(keys: LargeSetup["keys"], position: number): number | string {
  return keys === "ascending" ? position : crypto.randomUUID();
}

function newRow(): object {
  return { body: TEXT, addedAt: Date.now(), tries: 0 };
}

/** Returns the size in CBOR of the key and the value of the last row. */
export function encodedBytes(keys: LargeSetup["keys"], rows: number): number {
  return encodeCbor(keyOf(keys, rows)).length + encodeCbor(newRow()).length;
}

/** Pages through the table as `balsa data --json` does. */
async function browse(member: AnyGroup, rows: number): Promise<void> {
  const app = adminApp(member, { insecure: true });
  let count = 0;
  for (let after: string | undefined = ""; after !== undefined;) {
    const response = await app.request(`/data/rows?table=rows&after=${after}`);
    const page = pageSchema.parse(await response.json());
    count += page.rows.length;
    after = page.next;
  }
  if (count < rows) throw new Error(`Found ${count} rows, expected ${rows}`);
}

/** Starts a member with actions that fill and empty the table. */
export async function startLarge(
  place: Place,
  { keys, version }: LargeSetup,
): Promise<Served> {
  const machine = defineMachine({
    state: {
      rows: new Table<number | string, object>(
        version === 1 ? undefined : SCHEMAS,
      ),
    },
    commands: {
      add: {
        input: z.int(),
        run({ rows }, count) {
          const { size } = rows;
          for (let at = 0; at < count; at++) {
            rows.set(keyOf(keys, size + at), newRow());
          }
        },
      },
      put: {
        input: z.int(),
        run: ({ rows }, at) => void rows.set(keyOf(keys, at), newRow()),
      },
      deleteHalf: {
        run: ({ rows }) =>
          rows.deleteRange({ to: keys === "ascending" ? rows.size / 2 : "8" }),
      },
      clear: { run: ({ rows }) => rows.clear() },
    },
    version,
    migrations: version === 1
      ? {}
      : { 2: { rows: ({ body, ...row }) => ({ ...row, text: body }) } },
  })();
  const member = await startMember({
    ...place,
    tcp: { insecure: true },
    machine,
    // A member that has missed entries then needs the snapshot.
    snapshots: { trailing: 0 },
    tuning: { stateCheckMs: STATE_CHECK_MS },
  });
  const add = async (rows: unknown) => {
    let left = z.int().parse(rows);
    await Promise.all(Array.from({ length: CALLERS }, async () => {
      while (left > 0) {
        const count = Math.min(left, ROWS_PER_COMMAND);
        left -= count;
        await member.commands.add(count);
      }
    }));
  };
  const putTenth = async (input: unknown) => {
    const rows = z.int().parse(input);
    let left = rows / 10;
    await Promise.all(Array.from({ length: SINGLE_ROW_CALLERS }, async () => {
      while (left-- > 0) {
        await member.commands.put(Math.floor(Math.random() * rows));
      }
    }));
  };
  const migrated = async () => {
    while (member.status().versions?.oldest !== version) await sleep(POLL_MS);
  };
  return {
    member,
    actions: {
      add,
      putTenth,
      migrated,
      browse: (rows) => browse(member, z.int().parse(rows)),
      deleteHalf: () => member.commands.deleteHalf(),
      clear: () => member.commands.clear(),
    },
  };
}
