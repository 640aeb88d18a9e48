/**
 * A host with a catalog and the default timing. The mover uses its admin app. The
 * test calls it through its standard input, which also works during a partition.
 *
 * @module
 */
import { randomFillSync } from "node:crypto";
import { basename, join } from "node:path";
import process from "node:process";
import { crc32 } from "node:zlib";
import { isRaftError, RaftHost } from "../../../mod.ts";
import { adminApp } from "../../../src/admin/mod.ts";
import { MAX_PART_BYTES } from "../../../src/admin/schemas.ts";
import { isDraft } from "../../../src/catalog/list/entries.ts";
import { Entries } from "../../../src/catalog/list/view.ts";
import { startCatalog } from "../../../src/catalog/mod.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { inParallel } from "../../../src/util/tasks.ts";
import {
  KvStorage,
  openDenoKv,
  openSqliteKv,
} from "../../../storage/kv/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { notify, serveCalls } from "../../support/e2e/rpc.ts";
import { collectGarbage } from "../../support/garbage.ts";
import { serveNatively } from "../../support/native_server.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";
import { measureTurns } from "../overload/meter.ts";
import { Breakpoints, type Step } from "./breakpoints.ts";
import { BLOCK_BYTES, type Summary } from "./ledgers.ts";
import { kindOf } from "./machines.ts";

export interface HostOptions {
  readonly deployment: string;
  readonly token: string;
  readonly address: string;
  readonly members: readonly string[];
  readonly storage: "wal" | "sqlite" | "deno-kv";
  readonly directory: string;
  readonly breakpoints: string;
}

/** What the application could see of a group. */
export interface Sighting {
  readonly name: string;
  readonly group: number;
  readonly summary?: Summary;
  readonly taskKey?: string;
}

export type Calls = typeof calls;

const options: HostOptions = JSON.parse(present(process.argv[2]));
const { address, deployment, directory, members, token } = options;
const breakpoints = new Breakpoints(options.breakpoints);
const list = new KvMachine();
const entries = new Entries(list);
const findDraft = () => [...entries.all.values()].find(isDraft);

/** Returns this host's part in building a group, if it is a draft. */
function roleIn(group: number): "builder" | "follower" | undefined {
  const draft = findDraft();
  if (draft?.stage !== "restoring" || draft.group !== group) return undefined;
  return draft.builder === catalog.member.id ? "builder" : "follower";
}

function newStorage() {
  const path = join(directory, "raft", "raft.db");
  const storage = options.storage === "wal"
    ? new WalStorage({ directory: join(directory, "raft") })
    : new KvStorage({
      open: () =>
        options.storage === "sqlite"
          ? openSqliteKv({ path })
          : openDenoKv(path),
    });
  const openWriter = storage.snapshotWriter.bind(storage);
  storage.snapshotWriter = async (group, meta) => {
    const writer = await openWriter(group, meta);
    const write = writer.write.bind(writer);
    writer.write = async (...args) => {
      const isWritten = await write(...args);
      if (roleIn(group) === "follower") breakpoints.reach("replicating");
      return isWritten;
    };
    return writer;
  };
  return storage;
}

function newMachine(name: string, group: number) {
  const machine = kindOf(name).create(join(directory, `${group}`));
  const restore = machine.restore.bind(machine);
  machine.restore = async (...args) => {
    await restore(...args);
    if (roleIn(group) === "builder") breakpoints.reach("loaded");
  };
  return machine;
}

const apply = list.apply.bind(list);
list.apply = (commands) => {
  const results = apply(commands);
  for (const entry of entries.all.values()) {
    if (entry.stage === "accepted") breakpoints.reach("accepted");
    if (entry.stage !== "active") continue;
    if (entry.move) {
      breakpoints.reach(entry.isCanceled ? "canceled" : "planned");
    }
    if (entry.isRestored) breakpoints.reach("promoted");
  }
  return results;
};

/** The smallest state that each group has shown. */
const smallest = new Map<number, number>();

async function observe(name: string, member?: { group: number }) {
  if (member === undefined) return;
  const { group } = member;
  try {
    const summary = await kindOf(name).connect(member).read("quick");
    const size = Object.values(summary.counts)
      .reduce((sum, count) => sum + count, summary.blocks);
    if (size >= (smallest.get(group) ?? Infinity)) return;
    smallest.set(group, size);
    notify<Sighting>({ name, group, summary });
  } catch (error) {
    if (!isRaftError(error)) throw error;
  }
}

const host = await RaftHost.start({
  deployment,
  address,
  storage: newStorage(),
  transport: new TcpTransport({ insecure: true }),
  limits: { maxStateBytes: 1e9 },
  log: { info: console.error, warn: console.error, error: console.error },
});
const catalog = await startCatalog(host, {
  members,
  machine: list,
  newMachine,
  onStart({ member, name, signal }) {
    const { group } = member;
    void observe(name, member);
    kindOf(name).connect(member)
      .work?.((taskKey) => notify<Sighting>({ name, group, taskKey }));
    signal.onabort = () => breakpoints.reach("erasing");
  },
});
const propose = catalog.member.propose.bind(catalog.member);
catalog.member.propose = (...args) => {
  if (findDraft()?.stage === "accepted") breakpoints.reach("switching");
  return propose(...args);
};
setInterval(() => {
  for (const entry of entries.all.values()) {
    if (entry.stage === "active" && !entry.isRestored) continue;
    void observe(entry.name, catalog.get(entry.name));
  }
}, 50);

// Logs long pauses, to distinguish a busy computer from a blocked thread.
const takeTurns = measureTurns(100);
setInterval(() => {
  const turns = takeTurns();
  if (turns.gapMs > 500) console.error(`paused: ${JSON.stringify(turns)}`);
}, 1_000);

/**
 * Stops a backup at the breakpoint. Otherwise the remaining chunks would
 * fit in the sockets' buffers, and arrive despite the fault.
 */
function holdBack(body: ReadableStream<Uint8Array>) {
  let bytes = 0;
  return body.pipeThrough(
    new TransformStream({
      async transform(chunk, controller) {
        controller.enqueue(chunk);
        bytes += chunk.length;
        if (bytes > MAX_PART_BYTES) {
          await until(() => !breakpoints.isSet("streaming"));
        }
      },
    }),
  );
}

/** The step that a request proves complete, by the end of its path. */
const STEP_BEFORE: Readonly<Record<string, Step>> = {
  begin: "checked",
  backup: "fenced",
  finish: "arrived",
  decide: "undecided",
  cancel: "refused",
};

const admin = adminApp(catalog, { token });
await serveNatively("0.0.0.0:80", {
  async fetch(request, env) {
    const route = basename(new URL(request.url).pathname);
    if (STEP_BEFORE[route]) breakpoints.reach(STEP_BEFORE[route]);
    const response = await admin.fetch(request, env);
    if (request.method === "PUT") breakpoints.reach("streaming");
    if (route === "finish") breakpoints.reach("finished");
    return response.body && route === "backup" && breakpoints.isSet("streaming")
      ? new Response(holdBack(response.body), response)
      : response;
  },
});

let collector: unknown;
const calls = {
  ready: () => catalog.ready,
  async create(name: string, blocks: number) {
    const member = await catalog.create(name);
    const tenant = kindOf(name).connect(member);
    let checksum = 0;
    await inParallel([...Array(blocks).keys()], 8, async (at) => {
      const block = randomFillSync(new Uint8Array(BLOCK_BYTES));
      checksum += crc32(block);
      await tenant.addBlock(at, block);
    });
    return { group: member.group, checksum };
  },
  /**
   * The resident memory cannot tell garbage from a buffered copy. Deno KV leaves
   * over 100 MB of it, and Bun more than half of the live memory. Garbage grows
   * with the CPU time, and needless collections would slow the move.
   */
  collectGarbageOften() {
    if (!("Bun" in globalThis) && options.storage !== "deno-kv") return;
    let start = process.cpuUsage();
    collector ??= setInterval(() => {
      const { system, user } = process.cpuUsage(start);
      if (system + user < 300_000) return;
      collectGarbage();
      start = process.cpuUsage();
    }, 50);
  },
  delete: (name: string) => catalog.delete(name),
  /** Writes only if the number of the name's group is in the range. */
  async write(
    name: string,
    [writer, sequence]: [string, number],
    { max = Infinity, min = 0 } = {},
  ) {
    const member = catalog.get(name);
    if (!member || member.group < min || member.group > max) return undefined;
    const count = await kindOf(name).connect(member).count(writer, sequence);
    return { group: member.group, count };
  },
  async read(name: string) {
    const member = present(await catalog.open(name));
    await member.barrier();
    return await kindOf(name).connect(member).read("full");
  },
  inventory: () => ({
    // Includes drafts and reserved names.
    names: [...entries.names()],
    listed: catalog.list().map(({ group }) => group),
    stored: host.groups(),
    voters: catalog.list().map(({ name }) =>
      catalog.get(name)?.status().conf.voters.length
    ),
  }),
};
await serveCalls((name, args) => Reflect.get(calls, name)(...args));
process.exit(0);
