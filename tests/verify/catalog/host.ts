/**
 * A host with a catalog of key-value tenants and the admin app. The test calls it
 * through its standard input.
 *
 * @module
 */
import process from "node:process";
import { RaftHost } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { exitWithError, shutDownOnSignal } from "@balsa/raft/member";
import { KvStorage, openSqliteKv } from "@balsa/raft/storage/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { serveCalls } from "../../support/e2e/rpc.ts";
import { present } from "../../support/present.ts";

export interface HostOptions {
  readonly deployment: string;
  readonly address: string;
  readonly members: readonly string[];
  readonly join: boolean;
  readonly port: number;
  /** A directory for the write-ahead log, or a file `*.db` for SQLite. */
  readonly path: string;
  /** If true, `apply` throws when it meets the key "poison". */
  readonly hasBug: boolean;
}

export type Calls = typeof calls;

const options: HostOptions = JSON.parse(present(process.argv[2]));
const { address, deployment, hasBug, join, members, path, port } = options;
const held = Promise.withResolvers<void>();

function newMachine() {
  const machine = new KvMachine();
  const apply = machine.apply.bind(machine);
  machine.apply = (commands) => {
    const isPoisoned = JSON.stringify(commands).includes('"poison"');
    if (hasBug && isPoisoned) throw new Error("a bug in apply");
    return apply(commands);
  };
  return machine;
}

const host = await RaftHost.start({
  deployment,
  address,
  storage: path.endsWith(".db")
    ? new KvStorage({ open: () => openSqliteKv({ path }) })
    : new WalStorage({ directory: path }),
  transport: new TcpTransport({ insecure: true }),
});
const starting = startCatalog(host, {
  join,
  members,
  newMachine,
  onProblem: ({ message, name }) =>
    console.error(`onProblem ${name}: ${message}`),
}).catch(exitWithError);
const { fetch } = adminApp(host, { insecure: true });
Deno.serve({ hostname: "127.0.0.1", port, onListen() {} }, fetch);
shutDownOnSignal(host, { drainMs: 0 });
const catalog = await starting;

const calls = {
  ready: () => catalog.ready,
  async put(name: string, key: string) {
    const member = present(await catalog.open(name));
    await member.propose({ type: "put", key, value: new Uint8Array(1) });
  },
  async keys(name: string) {
    const answer = await (await catalog.open(name))
      ?.read({ type: "list", prefix: "", after: "", limit: 100 });
    return answer?.type === "list" ? answer.items.map(({ key }) => key) : null;
  },
  createIfMissing: (name: string) =>
    catalog.create(name, { ifMissing: true }).then(() => {}),
  /** Holds a replacement at its last check of the old group, until `release`. */
  hold(name: string) {
    const member = present(catalog.get(name));
    const [barrier, count] = [
      member.barrier.bind(member),
      host.groups().length,
    ];
    member.barrier = async (options) => {
      if (host.groups().length > count) await held.promise;
      return await barrier(options);
    };
  },
  release: () => held.resolve(),
  numberOf: (name: string) => catalog.get(name)?.group,
  stored: () => host.groups().toSorted((a, b) => a - b),
  voters: (group: number) => host.member(group)?.status().conf.voters.length,
  problems: () => catalog.member.problems().map(({ message }) => message),
};
await serveCalls((name, args) => Reflect.get(calls, name)(...args));
process.exit(0);
