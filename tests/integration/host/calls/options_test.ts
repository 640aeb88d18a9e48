/**
 * Every public function reads each of its options exactly once, at every level.
 *
 * A function that spreads its options instead of reading them misses the getters of
 * a class. One that checks them and then spreads them reads own properties twice.
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import * as z from "zod/mini";
import {
  defineMachine,
  RaftHost,
  runAutopilot,
  Table,
} from "../../../../mod.ts";
import * as admin from "../../../../src/admin/mod.ts";
import { startCatalog } from "../../../../src/catalog/mod.ts";
import { copyOptions } from "../../../../src/codec/options.ts";
import { resolveConfig } from "../../../../src/core/config.ts";
import * as durable from "../../../../src/durable_object/settings.ts";
import { KvMachine, withLock } from "../../../../src/machines/kv/mod.ts";
import { shutDownOnSignal, startMember } from "../../../../src/member/mod.ts";
import { RaftMetrics } from "../../../../src/metrics/mod.ts";
import * as recovery from "../../../../src/recovery/mod.ts";
import { connect } from "../../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../../src/rpc/mod.ts";
import { shrink, simulate } from "../../../../src/simulator/mod.ts";
import { openDatabase } from "../../../../src/sqlite/mod.ts";
import * as testing from "../../../../src/testing/mod.ts";
import { WorkerHost } from "../../../../src/workers/mod.ts";
import { KvStorage, openSqliteKv } from "../../../../storage/kv/mod.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { createTransport } from "../../../../transports/link/mod.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { nodeSockets } from "../../../../transports/tcp/sockets_node.ts";
import { WebSocketTransport } from "../../../../transports/websocket/mod.ts";
import { freeAddress } from "../../../support/ports.ts";
import { present } from "../../../support/present.ts";
import { adding } from "../../../support/simulator/adder.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { LocalThread } from "../../workers/local_thread.ts";

type Plain = Record<string, unknown>;
/** Returns an object that gets each of its values from `read`. */
type Disguise = (names: string[], read: (name: string) => unknown) => object;

const withGetters =
  (target: object, isEnumerable: boolean): Disguise => (names, read) =>
    names.reduce(
      (object, name) =>
        Object.defineProperty(object, name, {
          enumerable: isEnumerable,
          get: () => read(name),
        }),
      target,
    );

const DISGUISES: Readonly<Record<string, Disguise>> = {
  "own getters": (...args) => withGetters({}, true)(...args),
  "getters of a class": (...args) =>
    Object.create(withGetters({}, false)(...args)),
  "a proxy": (names, read) =>
    new Proxy(
      {},
      {
        get: (_, name) =>
          names.includes(name as string) ? read(name as string) : undefined,
      },
    ),
};

/** Disguises options and the plain objects in them, except those marked `asIs`. */
type Watch = <const T extends object>(options: T) => T;
const kept = new WeakSet<object>();
function asIs<T extends object>(value: T): T {
  kept.add(value);
  return value;
}

function createWatch(disguise: Disguise, reads: Map<string, number>): Watch {
  let count = 0;
  const wrap = (value: unknown, path: string): unknown => {
    if (Array.isArray(value)) {
      return value.map((item, at) => wrap(item, `${path}.${at}`));
    }
    const isPlain = (value as Plain)?.constructor === Object;
    if (!isPlain || kept.has(value as object)) return value;
    const values: Plain = {};
    for (const [name, item] of Object.entries(value as Plain)) {
      reads.set(`${path}.${name}`, 0);
      values[name] = wrap(item, `${path}.${name}`);
    }
    return disguise(Object.keys(values), (name) => {
      const key = `${path}.${name}`;
      reads.set(key, present(reads.get(key)) + 1);
      return values[name];
    });
  };
  return (options) => wrap(options, `options ${++count}`) as never;
}

const { MemoryNetwork, MemoryStorage } = testing;
const ADDRESS = "a:1";
const WAIT = { timeoutMs: 30_000, signal: new AbortController().signal };
const WRITE = { ...WAIT, forward: true };
const READ = { ...WRITE, consistency: "stale", minIndex: 0 } as const;
const ABORTED = { signal: AbortSignal.abort() };
const TUNED = {
  limits: { maxEntryBytes: 1 << 20 },
  snapshots: { entries: 500 },
  tuning: { electionTicks: 11 },
};
const SECRET = "s".repeat(32);
const PUT = { type: "put", key: "a", value: new Uint8Array(1) } as const;

let useRows: (rows: Table<number, number>) => unknown = () => {};
const newStore = defineMachine({
  state: {
    rows: new Table({ key: z.int(), row: z.int() }),
    items: new Table({
      key: z.int(),
      row: z.object({ rank: z.int() }),
      indexes: { byRank: { on: ["rank"] } },
    }),
  },
  commands: {
    run: { run: ({ rows }) => void useRows(rows) },
    add: { run: ({ items }, _, { id }) => items.set(id, { rank: 1 }) },
  },
  queries: {
    read: ({ items }) => void useRows(items.index("byRank") as never),
  },
});

function hostOptions() {
  const transport = asIs(new MemoryNetwork().transport());
  const storage = new MemoryStorage();
  return {
    deployment: "a",
    address: ADDRESS,
    log: false,
    storage,
    transport,
  } as const;
}

const MEMBER = { id: 1, members: [{ id: 1, address: ADDRESS }], ...TUNED };
const temporary = (name: string) => join(temporaryDirectory(), name);
/** For a call that has no work to do, or fails after it has read its options. */
const ending = (call: Promise<unknown>) =>
  call.catch((error) => assert(!(error instanceof TypeError), error));

async function useGroup(
  group: Awaited<ReturnType<typeof startKv>>,
  watch: Watch,
): Promise<void> {
  await group.propose(PUT, watch({ ...WRITE, onAppended() {} }));
  await group.proposeAll([PUT, PUT], watch(WRITE));
  await group.session("c").propose(PUT, watch({ ...WRITE, sequence: 1 }));
  await group.clearClient("c", watch(WRITE));
  await group.read({ type: "list" }, watch(READ));
  await group.barrier(watch(WAIT));
  await group.snapshot(watch(WAIT));
  await group.purge(watch({ ...WAIT, step: "prepare" }));
  await (await group.backup(watch({ ...WAIT, consistency: "stale" })))
    .release();
  await ending(Array.fromAsync(group.watch(watch(ABORTED))));
  await ending(Array.fromAsync(group.events(watch(ABORTED))));
  await ending(group.whileLeading(async () => {}, watch(ABORTED)));
  await ending(group.transferLeadership(1, watch(WAIT)));
  await ending(group.leaveJoint(watch(WRITE)));
  await ending(group.admit(watch({ address: ADDRESS }), watch(WRITE)));
  const change = watch({ update: [{ id: 1, address: ADDRESS }] });
  await ending(
    group.changeMembership(change, watch({ ...WRITE, force: true })),
  );
}

function startKv(host: RaftHost, machine = new KvMachine()) {
  return host.startGroup({ ...MEMBER, group: 1, machine });
}

/** Each title lists the functions that its scenario calls. */
const SCENARIOS: Readonly<Record<string, (watch: Watch) => unknown>> = {
  async "start startGroup destroyGroup request KvMachine withLock runAutopilot propose proposeAll clearClient read barrier snapshot purge backup watch events whileLeading transferLeadership leaveJoint admit changeMembership"(
    watch,
  ) {
    await using host = await RaftHost.start(watch(hostOptions()));
    const machine = new KvMachine(watch({ history: 5 }));
    const group = await host.startGroup(
      watch({ ...MEMBER, group: 1, machine }),
    );
    await useGroup(group, watch);
    await machine.watch(
      watch({ signal: WAIT.signal, after: 0, key: "a", previous: true }),
    ).next();
    await withLock(group, machine, watch({ name: "a", owner: "b" }), () => {});
    await ending(runAutopilot(group, watch({ ...ABORTED, voters: 3 })));
    await ending(host.request(ADDRESS, "none", null, watch(WAIT)));
    await host.destroyGroup(9, watch({ wholeGroup: true }));
  },

  async WorkerHost(watch) {
    const { storage: _, ...options } = hostOptions();
    const machines = { kv: () => new KvMachine() };
    const newWorker = () =>
      new LocalThread({
        machines,
        storage: () => new MemoryStorage(),
        transport: () => new MemoryNetwork().transport(),
      });
    await using host = await WorkerHost.start<typeof machines>(
      watch({ ...options, workers: 1, newWorker }),
    );
    const group = await host.startGroup(
      watch({ ...MEMBER, group: 1, machine: "kv" }),
    );
    await useGroup(group, watch);
    await host.destroyGroup(9, watch({ wholeGroup: true }));
  },

  async "startTestCluster checkRelease rpcApp connect work adminApp scheduleBackups"(
    watch,
  ) {
    await using cluster = await testing.startTestCluster(
      newStore,
      watch({ size: 1, ...TUNED }),
    );
    const member = cluster.member(1);
    const app = rpcApp(
      member,
      watch({ expose: ["add", "read"], authorize: () => "ada" }),
    );
    const fetch = async (url: string, init: RequestInit) =>
      await app.request(url, init);
    const client = connect<typeof newStore>("http://member", watch({ fetch }));
    const caller = "ada";
    await member.commands.add(
      undefined,
      watch({ ...WRITE, caller, idempotencyKey: "a" }),
    );
    await member.queries.read(undefined, watch({ ...READ, caller }));
    member.live.read(undefined, watch({ ...ABORTED, caller }));
    await client.commands.add(
      undefined,
      watch({ ...WAIT, idempotencyKey: "b" }),
    );
    await client.queries.read(
      undefined,
      watch({ ...WAIT, consistency: "stale" }),
    );
    client.live.read(undefined, watch(ABORTED));
    client.watch(watch(ABORTED));
    await assert.rejects(member.work({} as never, watch(ABORTED)), /no tasks/);
    admin.adminApp(member, watch({ token: SECRET, title: "a" }));
    await ending(
      admin.scheduleBackups(member, watch({ ...ABORTED, to: temporary("a") })),
    );
    const backup = await member.backup();
    await testing.checkRelease(
      newStore,
      backup.chunks(),
      watch({ maxEntryBytes: 1 << 20 }),
    );
    await backup.release();

    const read = (bounds: Plain) => (view: Table<number, number>) => {
      const range = { ...bounds, reverse: true, limit: 1 };
      view.page(watch({ ...range, allowPartial: true }));
      for (
        const method of [
          "count",
          "first",
          "last",
          "entries",
          "keys",
          "values",
        ] as const
      ) {
        view[method](watch({ ...range, offset: 0 }));
      }
    };
    useRows = read({ prefix: [1] });
    await member.queries.read();
    useRows = (rows) => {
      read({ from: 1, to: 9 })(rows);
      rows.deleteRange(watch({ from: 1, to: 9, limit: 1 }));
    };
    await member.commands.run();
    useRows = () => {};
  },

  async "startCatalog create open delete untilRemoved"(watch) {
    await using host = await RaftHost.start(hostOptions());
    const catalog = await startCatalog(
      host,
      watch({
        ...MEMBER,
        newMachine: () => new KvMachine(),
        groupOptions: () => watch(TUNED),
      }),
    );
    const keyed = (idempotencyKey: string) =>
      watch({ ...WAIT, idempotencyKey });
    const created = await catalog.create("a", keyed("1"));
    assert.equal(await catalog.create("a", keyed("1")), created);
    assert.equal(await catalog.open("a", watch(WAIT)), created);
    const backup = asIs(await created.backup());
    await catalog.create("a", watch({ ...WAIT, backup, replace: true }));
    await catalog.delete(
      "a",
      watch({ ...WAIT, idempotencyKey: "2", force: true }),
    );
    await ending(catalog.untilRemoved(watch({ timeoutMs: 1 })));
  },

  async "startMember fetchBackup moveGroup restore forceNewClusterFrom shutDownOnSignal"(
    watch,
  ) {
    const [address, listen] = [await freeAddress(), await freeAddress()];
    const members = [{ id: 1, address }];
    const start = (more: Plain) =>
      startMember(watch({
        ...TUNED,
        id: 1,
        members,
        log: false,
        machine: new KvMachine(),
        directory: temporary("data"),
        secret: SECRET,
        tcp: { idleMs: 9_000 },
        ...more,
      }));
    const [url, file] = [`http://${listen}`, temporary("backup")];
    {
      await using member = await start({ admin: { listen, insecure: true } });
      await member.propose(PUT);
      await recovery.fetchBackup(
        watch({ url: `${url}/backup`, file, progress() {} }),
      );
      await ending(
        admin.moveGroup("a", watch({ ...ABORTED, from: { url }, to: { url } })),
      );
    }
    await using member = await start({
      deployment: "b",
      recovery: { restore: { file } },
    });
    await shutDownOnSignal(
      member,
      watch({ ...ABORTED, drainMs: 0, exit: false, watchdog: false }),
    );
    const [storage, next] = [new MemoryStorage(), new MemoryStorage()];
    const target = { deployment: "c", id: 1, storage };
    const { storageId } = await recovery.restore(
      watch({
        ...target,
        file,
        members: [...members, { id: 2, address: ADDRESS }],
      }),
    );
    const from = { deployment: "c", storage: storage.attach(), storageId };
    await recovery.forceNewClusterFrom(
      watch({ from, deployment: "d", id: 3, storage: next }),
    );
  },

  async "openDatabase migrate exec run batch all get transaction vacuum"(
    watch,
  ) {
    const { storage: _, ...options } = hostOptions();
    const directory = temporary("data");
    await using db = await openDatabase(
      watch({ ...options, ...MEMBER, directory, extensions: [] }),
    );
    await db.migrate(["CREATE TABLE a (id INTEGER PRIMARY KEY)"], watch(WAIT));
    await db.exec("DELETE FROM a", watch(WAIT));
    await db.run("DELETE FROM a", [], watch(WAIT));
    await db.batch([["DELETE FROM a", []]], watch(WAIT));
    await db.all("SELECT 1", [], watch({ ...WAIT, consistency: "stale" }));
    await db.get("SELECT 1", [], watch({ ...WAIT, arrays: true }));
    await db.transaction(() => {}, watch({ ...WAIT, readOnly: true }));
    await db.vacuum(watch(WAIT));
  },

  async "MemoryStorage attach crash KvStorage openSqliteKv WalStorage MemoryNetwork transport TcpTransport HttpTransport WebSocketTransport createTransport RaftMetrics RawNode"(
    watch,
  ) {
    new MemoryStorage(watch({ onFlush() {} })).attach(watch({ onFlush() {} }))
      .crash(watch({ keepUnflushed: 0 }));
    const kv = await openSqliteKv(watch({ path: temporary("kv") }));
    await kv.close();
    new KvStorage(watch({ open: () => Promise.resolve(kv) }));
    new WalStorage(watch({ directory: temporary("wal"), flush: "none" }));
    new MemoryNetwork(watch({ wire: true })).transport(
      watch({ protocol: { min: 1, max: 1 } }),
    );
    const link = { secret: SECRET, idleMs: 9_000, tuning: { maxInbound: 9 } };
    for (const Class of [TcpTransport, HttpTransport, WebSocketTransport]) {
      new Class(watch(link));
    }
    createTransport(nodeSockets, watch(link));
    new RaftMetrics(watch({ nameOf: () => null }));
    assert.equal(resolveConfig(watch({ electionTicks: 11 })).electionTicks, 11);
  },

  "durableGroup durableWitness"(watch) {
    const env = { MEMBER: { idFromName: () => {}, get: () => {} } };
    const common = { ...TUNED, secret: SECRET };
    const machine = () => new KvMachine();
    const group = watch({ ...common, machine, members: ["weur"] });
    const witness = { address: "wss://a/b", role: "witness" } as const;
    const members = [witness, "wss://c/d", "wss://e/f"];
    for (const { member } of [
      durable.groupSettings(group, env),
      durable.witnessSettings(watch({ ...common, members }), env),
    ]) assert.equal(member.snapshots?.entries, 500);
  },

  async "simulate shrink"(watch) {
    const overrides = { ticks: 1, members: 1, network: { lossRate: 0 } };
    const result = await simulate(watch({ ...adding(), seed: 1, overrides }));
    await shrink(watch({ run: () => Promise.resolve(result), maxRuns: 1 }));
  },
};

/** These have no schema. They read their options by name, and copy none. */
const UNCHECKED = [
  ["accept", "DialError", "LinkTransport", "RaftError", "snapshotWriter"],
  ["machineCases", "storageCases", "transportCases", "startSpan", "write"],
].flat();

describe("Options", () => {
  for (const [kind, disguise] of Object.entries(DISGUISES)) {
    for (const [title, run] of Object.entries(SCENARIOS)) {
      it(`as ${kind} are read once by ${title.split(" ", 3).join(", ")}`, async () => {
        const reads = new Map<string, number>();
        await run(createWatch(disguise, reads));
        assert(reads.size > 0);
        assert.deepEqual([...reads].filter(([, count]) => count !== 1), []);
      });
    }
  }

  it("have a scenario for each function of the public API", () => {
    const api = readFileSync("tests/integration/tools/public_api.txt", "utf8");
    const covered = [
      ...Object.keys(SCENARIOS).join(" ").split(" "),
      ...UNCHECKED,
    ];
    let owner = "";
    const missing = api.split("\n").flatMap((line) => {
      owner = /^(?:class|function) (\w+)/.exec(line)?.[1] ?? owner;
      if (!/[(,] ?options\??:/.test(line)) return [];
      const method = /^ +(\w+)[<(]/.exec(line)?.[1] ?? "constructor";
      const isAnonymous = /^ +[^\w ]/.test(line);
      return isAnonymous ? [] : method === "constructor" ? owner : method;
    }).filter((name) => !covered.includes(name));
    assert.deepEqual(missing, []);
  });

  it("that are bytes are not copied one by one", () => {
    const hints = new Uint8Array(1);
    assert.equal(copyOptions({ hints }, { hints: z.object({}) }).hints, hints);
  });
});
