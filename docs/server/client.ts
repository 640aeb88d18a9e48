// The client of docs/server/client.md. For the tests, its server runs in this process.
import { KvClient } from "@balsa/kv/client";
import { RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { KvApp } from "../../contrib/etcd/server/app.ts";

const app = new KvApp({ timeoutMs: 10_000 });
const machine = new KvMachine();
const host = await RaftHost.start({
  deployment: "docs",
  address: "host-1:1",
  storage: new MemoryStorage(),
  transport: new MemoryNetwork().transport(),
});
const catalog = await startCatalog(host, {
  members: ["host-1:1"],
  machine,
  newMachine: () => new KvMachine(),
  onStart: (started) => app.attachGroup(started),
});
app.attach(catalog, machine);

export const kv: KvClient = new KvClient({
  endpoints: ["http://127.0.0.1:8001"],
  fetch: async (url, { body = null, ...request }) =>
    await app.fetch(new Request(url, { ...request, body })),
});
