/**
 * Ways to start, use and stop members with real logs and real sockets.
 *
 * @module
 */
import { once } from "node:events";
import { openSync, readdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { Worker } from "node:worker_threads";
import assert from "node:assert/strict";
import { defineMachine, type GroupOf } from "@balsa/raft";
import { type ServerMemberOptions, startMember } from "@balsa/raft/member";
import { WorkerHost } from "@balsa/raft/workers";
import type { Transport } from "../../../src/contracts/transport.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { HOSTS } from "../../support/certificates.ts";
import { LONG_TIMEOUT } from "../../support/ports.ts";
import { until } from "../../support/waiting.ts";
import { Served, SERVERS } from "../../support/transports/websocket/servers.ts";
import type { machines } from "../../support/workers/machines.ts";

/** Work for the test's process, whose sockets do not count as leaks. */
export type PeerRequest =
  // Waits until the silent server has received data.
  | { readonly type: "awaitHandshake" }
  // Opens a connection and leaves it open. Unless `text` is empty, sends it and
  // waits until the server responds or disconnects.
  | {
    readonly type: "connect";
    readonly address: string;
    readonly text: string;
  };

/** What the test provides for a scenario. */
export interface Setup {
  readonly directory: string;
  /** Three free addresses. */
  readonly addresses: readonly string[];
  /** Address of a server that neither responds nor closes a connection. */
  readonly silent: string;
  /** Path of the program for worker threads. */
  readonly worker: string;
  ask(request: PeerRequest): Promise<void>;
}

type Scenario = (setup: Setup) => Promise<void>;
type Member = GroupOf<typeof newCounter>;
type Options = Partial<
  Omit<ServerMemberOptions<never, never, never, never>, "machine">
>;

interface Network {
  newTransport(): Transport;
  readonly toAddress?: (hostPort: string) => string;
}

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { increment: { run: (state) => ++state.total } },
  queries: { total: (state) => state.total },
});

const WITH_SECRET = {
  ...LONG_TIMEOUT,
  secret: "a shared secret with 32 bytes or more",
};
const WITH_TLS = { ...LONG_TIMEOUT, insecure: true, tls: HOSTS.host };

/** Transports that open their own port. */
const LISTENING: Readonly<Record<string, Network>> = {
  TCP: { newTransport: () => new TcpTransport(WITH_SECRET) },
  TLS: { newTransport: () => new TcpTransport(WITH_TLS) },
  HTTP: { newTransport: () => new HttpTransport(WITH_SECRET) },
  HTTPS: { newTransport: () => new HttpTransport(WITH_TLS) },
};

const NETWORKS: Readonly<Record<string, Network>> = {
  ...LISTENING,
  WebSocket: {
    newTransport() {
      const [serve] = Object.values(SERVERS);
      assert(serve !== undefined);
      return new Served(serve, WITH_SECRET);
    },
    toAddress: (hostPort) => `ws://${hostPort}/raft`,
  },
};

/** By default, the member is the only one of its group. */
function start(
  { addresses: [address = ""], directory }: Setup,
  options: Options = {},
): Promise<Member> {
  return startMember({
    log: false,
    address,
    members: [address],
    directory,
    machine: newCounter(),
    limits: { timeoutMs: 60_000 },
    snapshots: { trailing: 0 },
    tuning: { tickMs: 20 },
    ...options,
  });
}

async function consume(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items);
}

/**
 * Three members write, and one of them catches up from a snapshot. The last one
 * stops without a quorum, while calls and watchers wait.
 */
async function runCluster(
  setup: Setup,
  { newTransport, toAddress = String }: Network,
): Promise<void> {
  const members = setup.addresses.map((address, at) => ({
    id: at + 1,
    address: toAddress(address),
  }));
  const startOne = (id: number) =>
    start(setup, {
      ...members[id - 1],
      members,
      directory: join(setup.directory, `${id}`),
      transport: newTransport(),
    });
  const [first, second, third] = await Promise.all([
    startOne(1),
    startOne(2),
    startOne(3),
  ]);
  await Promise.all([first.ready, second.ready, third.ready]);
  await third.commands.increment();
  let restarted = third;
  // An append that is still queued can reach the next run, which then needs no
  // snapshot. That is rare once the leader probes, but a probe has entries too.
  for (let total = 3; restarted.status().snapshotIndex === 0; total += 2) {
    assert(total < 12, "expected a snapshot transfer");
    await restarted.stop();
    await until(() =>
      [first, second].some((member) =>
        member.status().members.some((it) =>
          it.id === 3 && it.state === "probe"
        )
      )
    );
    for (const member of [first, second]) await member.commands.increment();
    for (const member of [first, second]) await member.snapshot();
    restarted = await startOne(3);
    assert.equal(await restarted.queries.total(), total);
  }
  await Promise.all([second.stop(), restarted.stop()]);

  const watchers = Promise.allSettled([
    consume(first.watch()),
    consume(first.events()),
    consume(first.host.events()),
    first.whileLeading(() => Promise.resolve()),
  ]);
  const calls = [
    first.commands.increment(),
    first.queries.total(),
    first.barrier(),
  ]
    .map((call) => assert.rejects(call, { code: "stopped" }));
  await until(() => first.status().leader === null);
  await first.stop();
  await Promise.all([watchers, ...calls]);
}

/** The peer closes nothing, so it cannot hide a socket that the member forgets. */
async function abortStart(
  setup: Setup,
  { newTransport, toAddress = String }: Network,
): Promise<void> {
  const address = toAddress(setup.addresses[0] ?? "");
  const aborting = new AbortController();
  const starting = start(setup, {
    address,
    members: [address, toAddress(setup.silent)],
    transport: newTransport(),
    signal: aborting.signal,
  });
  await setup.ask({ type: "awaitHandshake" });
  aborting.abort(new Error("Aborted"));
  await assert.rejects(starting, /Aborted/);
}

async function stopWithStrangers(
  setup: Setup,
  { newTransport }: Network,
): Promise<void> {
  const [address = ""] = setup.addresses;
  const member = await start(setup, { transport: newTransport() });
  for (const text of ["", "garbage ".repeat(8)]) {
    await setup.ask({ type: "connect", address, text });
  }
  await member.stop();
}

function overEach(
  networks: Readonly<Record<string, Network>>,
  title: string,
  run: (setup: Setup, network: Network) => Promise<void>,
): Record<string, Scenario> {
  return Object.fromEntries(
    Object.entries(networks).map((
      [name, network],
    ) => [`${title} over ${name}`, (setup) => run(setup, network)]),
  );
}

/** Scenarios that must leave nothing open. */
export const SCENARIOS: Readonly<Record<string, Scenario>> = {
  ...overEach(NETWORKS, "a cluster", runCluster),
  ...overEach(NETWORKS, "a start that is aborted in a handshake", abortStart),
  ...overEach(LISTENING, "silent and malformed connections", stopWithStrangers),

  async "an admin client that never hangs up"(setup) {
    const [, listen = ""] = setup.addresses;
    const member = await start(setup, { admin: { listen } });
    const text = "GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n";
    await setup.ask({ type: "connect", address: listen, text });
    await member.stop();
  },

  async "a start that fails because a port is in use"(setup) {
    const { silent } = setup;
    for (
      const options of [
        { tcp: { listen: silent } },
        { admin: { listen: silent } },
      ]
    ) {
      await assert.rejects(start(setup, options), { code: "listenFailed" });
    }
  },

  async "a start that fails because the directory is locked, foreign or corrupt"(
    setup,
  ) {
    const { addresses: [, listen], directory } = setup;
    const member = await start(setup);
    await member.commands.increment();
    await assert.rejects(start(setup, { tcp: { listen } }), { code: "locked" });
    await member.stop();
    await assert.rejects(start(setup, { deployment: "other" }), {
      code: "identityMismatch",
    });
    for (const name of readdirSync(directory)) {
      if (name.endsWith(".wal")) {
        writeFileSync(join(directory, name), "damage", { flag: "r+" });
      }
    }
    await assert.rejects(start(setup), { code: "corrupt" });
  },

  async "a SQLite database"({ addresses: [address = ""], directory }) {
    const { openDatabase } = await import("@balsa/raft/sqlite");
    const db = await openDatabase({
      log: false,
      address,
      members: [address],
      directory,
    });
    await db.migrate(["CREATE TABLE users (name TEXT)"]);
    await db.run("INSERT INTO users VALUES ('Ada')");
    assert.equal((await db.all("SELECT * FROM users")).length, 1);
    await db.group.snapshot();
    await db.close();
  },

  async "a host with a worker thread"(
    { addresses: [address = ""], directory, worker },
  ) {
    const host = await WorkerHost.start<typeof machines>({
      log: false,
      deployment: "leaks",
      address,
      workers: 1,
      data: directory,
      newWorker: () => new Worker(worker),
      transport: new TcpTransport(),
    });
    const members = [{ id: 1, address }];
    const group = await host.startGroup({
      group: 1,
      id: 1,
      members,
      machine: "journal",
    });
    await group.propose("a");
    await group.snapshot();
    await host.stop();
  },
};

/** Deliberate leaks by their kind. None of them keeps the process alive. */
export const CONTROLS: Readonly<Record<string, Scenario>> = {
  timer() {
    Object(setTimeout(() => {}, 1)).unref();
    return Promise.resolve();
  },
  async socket() {
    const server = createServer().listen(0, "127.0.0.1");
    await once(server, "listening");
    server.unref();
  },
  file({ directory }) {
    openSync(join(directory, "leaked"), "w");
    return Promise.resolve();
  },
};
