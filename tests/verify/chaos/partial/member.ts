/**
 * The key-value server on TCP, with options that the example has no flags for.
 * The first argument has the {@linkcode Extras} as JSON, and the example's own
 * arguments follow.
 *
 * @module
 */
import { createServer } from "node:http";
import process from "node:process";
import { parseListenAddress, RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { getRequestListener } from "@hono/node-server";
import { createStorage } from "../../../../examples/kv/adapters.ts";
import { createApp } from "../../../../examples/kv/app.ts";
import { readCommandLine } from "../../../../examples/kv/settings.ts";
import { withIds } from "../../../../src/host/initial_members.ts";

export interface Extras {
  readonly idleMs?: number;
  /** The id of the member that is a witness. */
  readonly witness?: number;
}

const { idleMs, witness }: Extras = JSON.parse(`${process.argv.splice(2, 1)}`);
const { settings } = readCommandLine();
process.stdin.on("end", () => process.exit(0)).resume();

const host = await RaftHost.start({
  deployment: settings.deployment,
  address: settings.raft,
  storage: await createStorage(settings),
  transport: new TcpTransport({ insecure: true, idleMs }),
});
const machine = new KvMachine({ history: settings.history });
const catalog = await startCatalog(host, {
  id: settings.id,
  members: withIds(settings.members ?? []).map((member) =>
    member.id === witness ? { ...member, role: "witness" } : member
  ),
  limits: { timeoutMs: settings.timeout },
  machine,
  newMachine: () => new KvMachine(),
});
await catalog.member.ready;

const closing = new AbortController().signal;
const app = createApp({ catalog, machine, settings, closing });
const { hostname, port } = parseListenAddress(settings.http);
createServer(getRequestListener(app.fetch)).listen(
  port,
  hostname,
  () => console.log(`ready id=${settings.id} http=${settings.http}`),
);
