/**
 * The samples that run on every runtime.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import {
  defineMachine,
  type GroupOf,
  HandlerError,
  isRaftError,
  Table,
} from "@balsa/raft";
import { type Catalog, startCatalog } from "@balsa/raft/catalog";
import { type KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import { findCatalog } from "../../../src/catalog/host_catalog.ts";
import type { CallOutcome } from "../../../src/codec/batch.ts";
import { unwrapReply } from "../../../src/contracts/named_calls.ts";
import {
  SCAN_TABLE,
  type StoredPage,
} from "../../../src/machines/define/browse.ts";
import { toBounds } from "../../../src/machines/define/store/keys.ts";
import { TIMERS } from "../../../src/machines/define/timers/timer_table.ts";
import type { RpcGroup } from "../../../src/host/access.ts";
import type { AnyGroup } from "../../../src/host/raft_group.ts";
import { digestJson } from "../../../src/rpc/server/admitted_calls.ts";
import { describeOutcome } from "../../../src/rpc/server/bodies.ts";
import { holdMove } from "../catalog/moves.ts";
import { present } from "../present.ts";
import { until } from "../waiting.ts";
import { MEMBER, type Sample } from "./sample.ts";

const DAY_MS = 86_400_000;
const CENTURY_MS = 36_500 * DAY_MS;

export const newTables = defineMachine({
  state: {
    byNumber: new Table<number, unknown>(),
    byText: new Table<string, number>(),
    byTuple: new Table<[string, number], number>(),
    timers: [] as string[],
  },
  event: z.int(),
  commands: {
    add: {
      input: z.int(),
      run(state, n, ctx) {
        const values = [
          new Date(n),
          2n ** 64n,
          new Map([[n, new Set([null])]]),
        ];
        state.byNumber.set(-n / 2, values);
        state.byText.set(`ä\0${n}`, n);
        state.byTuple.set(["a", n], n);
        state.byTuple.set(["b", n], n);
        state.byTuple.delete(["b", n - 1]);
        state.timers.push(ctx.after(CENTURY_MS, "add", 0));
        ctx.emit(n);
        return state.timers.length;
      },
    },
    cancel: {
      input: z.null(),
      run: ({ timers }, _, ctx) => timers.every((timer) => ctx.cancel(timer)),
    },
  },
  queries: {
    rows: ({ byNumber, byText, byTuple }) => [
      ...byNumber.entries(),
      ...byText.entries({ prefix: "ä\0" }),
      ...byTuple.entries({ prefix: [], from: ["a", 1] }),
    ],
  },
});

/** Fields, tables, timers and events of `defineMachine`. */
export const TABLES: Sample = {
  name: "tables",
  async start(host) {
    const machine = newTables();
    const group = await host.startGroup({ ...MEMBER, group: 1, machine });
    return {
      async write(round) {
        await group.commands.add(round);
        if (round > 2) assert(await group.commands.cancel(null), "lost timer");
      },
      read: () => group.queries.rows(),
      checksum: () => machine.checksum?.(),
    };
  },
};

const newAccounts = defineMachine({
  state: {
    accounts: new Table({
      key: z.int(),
      row: z.object({ email: z.string(), isWelcomed: z.boolean() }),
      indexes: {
        byEmail: { on: ["email"], unique: true },
        byIsWelcomed: { on: ["isWelcomed", "email"] },
      },
    }),
  },
  idempotency: { retentionMs: CENTURY_MS },
  tasks: { welcome: { input: z.int(), report: "welcomed" } },
  commands: {
    open: {
      input: z.int(),
      run({ accounts }, id, ctx) {
        accounts.set(id, { email: `${9 - id}@example.com`, isWelcomed: false });
        ctx.after(0, "welcome", id);
        return accounts.size;
      },
    },
    welcomed: {
      input: z.int(),
      run({ accounts }, id) {
        present(accounts.get(id)).isWelcomed = true;
      },
    },
  },
  queries: {
    all: ({ accounts }) => [...accounts.index("byEmail").values()],
    waiting: ({ accounts }) =>
      accounts.index("byIsWelcomed").count({ prefix: [false] }),
  },
});

/** Indexes, idempotency keys, and tasks that have finished or failed. */
const ACCOUNTS: Sample = {
  name: "accounts",
  async start(host) {
    const machine = newAccounts();
    const group = await host.startGroup({ ...MEMBER, group: 1, machine });
    const open = (id: number) =>
      group.commands.open(id, { caller: "ada", idempotencyKey: `key-${id}` });
    return {
      async write(round) {
        const stop = new AbortController();
        let hasFailed = false;
        const working = group.work(
          {
            welcome(id) {
              if (id % 2 === 0 || round > 2) return id;
              hasFailed = true;
              throw new Error("The mail server is down");
            },
          },
          { signal: stop.signal },
        );
        if (round > 2) assertEquals([await open(2), await open(5)], [1, 4]);
        for (const id of [2 * round, 2 * round + 1]) await open(id);
        const waiting = round > 2 ? 0 : round;
        await until(async () =>
          await group.queries.waiting() === waiting && (round > 2 || hasFailed)
        );
        stop.abort();
        await working;
      },
      read: () => group.queries.all(),
      checksum: () => machine.checksum?.(),
    };
  },
};

const newFailures = defineMachine({
  state: { runs: 0, list: [] as number[] },
  commands: {
    start: {
      input: z.null(),
      run(state, _, ctx) {
        ctx.after(0, "overflow", null);
        return ++state.runs;
      },
    },
    overflow: {
      input: z.null(),
      run(state) {
        state.list = Array(1_000_000).fill(0);
      },
    },
    fail: {
      input: z.null(),
      run() {
        throw new HandlerError("taken", "No", 7n);
      },
    },
  },
  queries: {},
});

/** Quarantined timers, and the stored outcomes of failed and refused calls. */
const FAILURES: Sample = {
  name: "failures",
  async start(host) {
    const machine = newFailures();
    // The quarantine has ended by the time that a later release reads the sample.
    let firesTimers = false;
    const dueCommands = present(machine.dueCommands).bind(machine);
    machine.dueCommands = (...args) =>
      firesTimers ? dueCommands(...args) : undefined;
    const group = await host.startGroup({ ...MEMBER, group: 1, machine });
    const names = ["start", "fail", "overflow"];
    // The samples hold the sessions that `rpcApp` derived from a caller and a nonce.
    const sendOnce = async (round: number) => {
      const { result } = await (group as AnyGroup as RpcGroup).commandsOnce(
        names.map((name) => ({ name, input: null, caller: "ada" })),
        { client: digestJson(["ada", `${round}`.repeat(32)]), afterIndex: 0 },
      );
      return (result as CallOutcome[]).map(describeOutcome)
        .map(({ error, value }) => error?.code ?? value);
    };
    await group.ready;
    const listStates = async () => {
      const input = { ...toBounds({}), table: TIMERS, limit: 9 };
      const query = { name: SCAN_TABLE, input } as never;
      const page = unwrapReply(await group.read(query));
      return (page as StoredPage).rows.map(({ status }) => status?.state);
    };
    return {
      async write(round) {
        firesTimers = true;
        await sendOnce(round);
        await until(async () =>
          (await listStates()).every((state) => state === "quarantined")
        );
        firesTimers = false;
      },
      read: async () => ({
        retries: [await sendOnce(1), await sendOnce(2)],
        timers: await listStates(),
      }),
      checksum: () => machine.checksum?.(),
    };
  },
};

function newPrices(version: 1 | 2) {
  const machine = defineMachine({
    state: { prices: new Table<number, number>() },
    version,
    migrations: version === 2 ? { 2: { prices: (price) => price * 100 } } : {},
    commands: {
      add: { input: z.int(), run: ({ prices }, n) => void prices.set(n, n) },
    },
    queries: { all: ({ prices }) => [...prices.values()] },
  })();
  // This keeps the leader from rewriting the old rows in the background.
  machine.dueCommands = () => undefined;
  return machine;
}

/** A half-finished migration, whose table has rows of two versions. */
const MIGRATION: Sample = {
  name: "migration",
  async start(host) {
    let machine = newPrices(2);
    let group = await host.startGroup({ ...MEMBER, group: 1, machine });
    const restart = async (version: 1 | 2) => {
      await group.stop();
      machine = newPrices(version);
      group = await host.startGroup({ ...MEMBER, group: 1, machine });
    };
    return {
      async write(round) {
        if (round === 1) {
          await restart(1);
          await group.commands.add(7);
          await restart(2);
        }
        await group.commands.add(round);
      },
      read: () => group.queries.all(),
      checksum: () => machine.checksum?.(),
    };
  },
};

function kvCommands(round: number): KvCommand[] {
  const key = `key-${round}`;
  const value = Uint8Array.of(round);
  const lease = 2n ** 60n + BigInt(round);
  const lock = { type: "lock", name: "job", ttlMs: DAY_MS } as const;
  return [
    { type: "identify", id: 7 },
    { type: "setHistory", changes: 1_000, bytes: 1 << 20 },
    { type: "setFull", isFull: false },
    { type: "grant", ttlMs: DAY_MS, lease },
    { type: "renew", lease },
    { type: "put", key, value, lease, expect: { type: "absent" } },
    { type: "put", key: "shared", value },
    { ...lock, owner: key, wait: true },
    {
      type: "txn",
      if: [{ key, value }, { key, field: "version", is: "equal", than: 1 }],
      then: [
        { type: "update", key, value: Uint8Array.of(round, round) },
        { type: "put", key: "deleted/a", value },
        { type: "put", key: "deleted/b", value },
      ],
    },
    { type: "delete", key: "deleted/a" },
    {
      type: "txn",
      then: [{ type: "deleteRange", key: "deleted/b", end: "e" }],
    },
    {
      type: "batch",
      commands: [
        { type: "grant", ttlMs: DAY_MS, lease: 9 },
        { type: "revoke", lease: 9 },
      ],
    },
    { type: "compact", revision: 2 },
  ];
}

/** Every command of the key-value machine, its history, and sessions. */
const KV: Sample = {
  name: "kv",
  async start(host) {
    const machine = new KvMachine();
    const group = await host.startGroup({ ...MEMBER, group: 1, machine });
    const putOnce = async (sequence: number) => {
      const { result } = await group.session("client").propose(
        { type: "put", key: "once", value: Uint8Array.of(sequence) },
        { sequence },
      );
      return result;
    };
    const list = async (revision?: number) => {
      const answer = await group.read({ type: "list", revision });
      assert(answer.type === "list");
      return answer.items;
    };
    return {
      async write(round) {
        for (const command of kvCommands(round)) await group.propose(command);
        await putOnce(round);
      },
      read: async () => ({
        retries: [await putOnce(1), await putOnce(2)],
        items: await list(),
        leases: await group.read({ type: "leases" }),
        lock: await group.read({ type: "lock", name: "job" }),
      }),
      history: () => list(3),
      checksum: () => machine.checksum(),
    };
  },
};

/** Named groups, deleted groups, and a backup of several groups. */
const CATALOG: Sample = {
  name: "catalog",
  async start(host) {
    const machine = new KvMachine();
    const newMachine = newTables;
    const catalog = await startCatalog(host, {
      ...MEMBER,
      machine,
      newMachine,
    });
    await catalog.ready;
    return {
      async write(round) {
        const { group } = await catalog.create("deleted");
        await catalog.delete("deleted");
        await until(() => host.member(group) === undefined);
        const created = await catalog.create(`group-${round}`);
        await created.commands.add(round);
      },
      read: () => readGroups(catalog),
      checksum: () => machine.checksum(),
    };
  },
};

/** Returns the rows of each named group, or "fenced". */
export function readGroups(
  catalog: Catalog<GroupOf<typeof newTables>>,
): Promise<unknown[]> {
  return Promise.all(
    catalog.list().map(async ({ group, name }) => {
      const rows = await present(await catalog.open(name)).queries.rows()
        .catch((error) => {
          if (isRaftError(error, "groupMoving")) return "fenced";
          throw error;
        });
      return { name, group, rows };
    }),
  );
}

/**
 * Groups that were cloned or replaced, are moving, have moved or have arrived, and
 * the backups of single groups.
 */
export const MOVES: Sample = {
  name: "moves",
  async start(host) {
    const machine = new KvMachine();
    const newMachine = newTables;
    const catalog = await startCatalog(host, {
      ...MEMBER,
      machine,
      newMachine,
    });
    await catalog.ready;
    const open = async (name: string) => present(await catalog.open(name));
    const { moves } = present(findCatalog(host));
    return {
      async write(round) {
        const [name, clone] = [`fenced-${round}`, `restored-${round}`];
        const original = await catalog.create(name, { idempotencyKey: name });
        await original.commands.add(round);
        await catalog.create(clone, {
          backup: await original.backup(),
          timers: "drop",
        });
        await original.commands.add(10 * round);
        const { group } = await open(clone);
        // The cluster is its own destination, so that one sample has both sides.
        const { plan } = await holdMove(host, name, {
          to: moves.deployment,
          clusterId: catalog.member.status().conf.clusterId,
        });
        const restored = await catalog.create(clone, {
          backup: await original.backup(),
          from: name,
          replace: true,
          timers: "keep",
          idempotencyKey: clone,
        });
        await restored.commands.add(100 * round);
        await moves.receive(`arrived-${round}`, plan, {
          backup: (await original.backup()).chunks(),
        });
        const moved = await catalog.create(`moved-${round}`);
        await (await holdMove(host, `moved-${round}`)).finish();
        await until(() =>
          !host.groups().some((id) => id === group || id === moved.group)
        );
      },
      read: () => readGroups(catalog),
      history: () =>
        Promise.all([1, 2].map(async (round) => {
          const { plan } = await moves.describe(`fenced-${round}`, null);
          const { movedTo } = await moves.describe(`moved-${round}`, null);
          const { verdict } = await moves.inspect(
            `arrived-${round}`,
            present(plan),
          );
          return { plan, movedTo, verdict };
        })),
      backups: async () => ({
        "group.backup": await (await open("restored-2")).backup(),
        "fenced.backup": await (await open("fenced-2")).backup(),
      }),
      checksum: () => machine.checksum(),
    };
  },
};

export const SAMPLES: readonly Sample[] = [
  TABLES,
  ACCOUNTS,
  FAILURES,
  MIGRATION,
  KV,
  CATALOG,
  MOVES,
];
