/**
 * The same ledger on each kind of machine. A tenant's name begins with its kind, so
 * that one catalog can run them all.
 *
 * @module
 */
import { ok } from "node:assert";
import * as z from "zod/mini";
import { defineMachine, type ExtendedMachine, Table } from "../../../mod.ts";
import type { GroupFor } from "../../../src/host/raft_group.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import {
  checksumOf,
  type Depth,
  DiskLedger,
  Ledger,
  type Summary,
} from "./ledgers.ts";

export interface Tenant {
  /** Takes effect once per `sequence`, and returns the writer's count. */
  count(writer: string, sequence: number): Promise<number>;
  addBlock(at: number, block: Uint8Array<ArrayBuffer>): Promise<unknown>;
  /** A stale read. */
  read(depth: Depth): Promise<Summary>;
  /** Starts tasks, but never finishes them. */
  work?(onTask: (key: string) => void): void;
}

interface Kind {
  create(
    directory: string,
  ): ExtendedMachine<unknown, unknown, unknown, unknown>;
  connect(member: unknown): Tenant;
}

/** The timeout is short, so that writers soon try another host. */
const WRITE = { timeoutMs: 1_000 };
const STALE = { consistency: "stale" } as const;

function defineKind<C, R, Q, A, E = C>(
  create: (directory: string) => ExtendedMachine<C, R, Q, A, E>,
  connect: (member: GroupFor<C, R, Q, A, E>) => Tenant,
): Kind {
  return { create, connect };
}

const newDefined = defineMachine({
  state: {
    counts: new Table<string, number>(),
    blocks: new Table<number, Uint8Array>(),
  },
  tasks: { charge: { input: z.int() } },
  commands: {
    count: {
      input: z.string(),
      run({ counts }, writer, ctx) {
        if (counts.size === 0) ctx.after(0, "charge", 1);
        const count = (counts.get(writer) ?? 0) + 1;
        counts.set(writer, count);
        return count;
      },
    },
    addBlock: {
      input: z.tuple([z.int(), z.instanceof(Uint8Array)]),
      run: ({ blocks }, [at, block]) => void blocks.set(at, block),
    },
  },
  queries: {
    summary: ({ blocks, counts }) => ({
      counts: Object.fromEntries(counts.entries()),
      blocks: blocks.size,
    }),
    checksum: {
      input: z.int(),
      run: ({ blocks }, at) =>
        checksumOf([blocks.get(at) ?? Uint8Array.of()], "full"),
    },
  },
});

function defineClass(create: (directory: string) => Ledger): Kind {
  return defineKind(create, (member) => ({
    async count(writer, sequence) {
      const options = { ...WRITE, sequence };
      return (await member.session(writer).propose(writer, options)).result;
    },
    addBlock: (at, block) => member.session(`block-${at % 8}`).propose(block),
    read: (depth) => member.read(depth, STALE),
  }));
}

export const MACHINES = {
  defined: defineKind(() => newDefined(), (member) => ({
    count: (writer, sequence) =>
      member.commands.count(writer, {
        ...WRITE,
        idempotencyKey: `${writer} ${sequence}`,
      }),
    addBlock: (at, block) => member.commands.addBlock([at, block]),
    async read(depth) {
      const summary = await member.queries.summary(undefined, STALE);
      let checksum = 0;
      for (let at = 0; depth === "full" && at < summary.blocks; at++) {
        checksum += await member.queries.checksum(at, STALE);
      }
      return { ...summary, checksum };
    },
    work: (onTask) =>
      void member.work({
        charge(_, { key, signal }) {
          onTask(key);
          return new Promise((_, reject) => signal.onabort = reject);
        },
      }),
  })),
  kv: defineKind(() => new KvMachine(), (member) => ({
    async count(writer, sequence) {
      const [key, value] = [`c${writer}`, Uint8Array.of()];
      const { result } = await member.session(writer).propose(
        {
          type: "txn",
          then: [{ type: "put", key, value }, { type: "get", key }],
        },
        { ...WRITE, sequence },
      );
      ok(result.type === "txn" && result.results[1]?.type === "get");
      return result.results[1].item?.version ?? 0;
    },
    addBlock: (at, value) =>
      member.session().propose({ type: "put", key: `b${at}`, value }),
    async read(depth) {
      const keysOnly = depth === "quick";
      const query = { type: "range", key: "b", end: "d", keysOnly } as const;
      const answer = await member.read(query, STALE);
      ok(answer.type === "range");
      const blocks = answer.items.filter(({ key }) => key < "c");
      const counts = answer.items.slice(blocks.length)
        .map(({ key, version }) => [key.slice(1), version]);
      return {
        counts: Object.fromEntries(counts),
        blocks: blocks.length,
        checksum: checksumOf(blocks.map(({ value }) => value), depth),
      };
    },
  })),
  class: defineClass(() => new Ledger()),
  disk: defineClass((directory) => new DiskLedger(directory)),
};

export type MachineName = keyof typeof MACHINES;

export function kindOf(tenant: string): Kind {
  return MACHINES[tenant.split("-")[0] as MachineName];
}
