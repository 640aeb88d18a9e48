// The client of docs/client.md. For the tests, its server runs in this process.
import { KvClient } from "@balsa/kv/client";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { KvApp } from "../examples/kv/server/app.ts";

const app = new KvApp({ timeoutMs: 10_000 });
const machine = new KvMachine();
const group = await startMember({
  id: 1,
  members: ["host-1:1"],
  machine,
  storage: new MemoryStorage(),
  transport: new MemoryNetwork().transport(),
});
app.attach(group, machine);

export const kv: KvClient = new KvClient({
  endpoints: ["http://127.0.0.1:8001"],
  fetch: async (url, { body = null, ...request }) =>
    await app.fetch(new Request(url, { ...request, body })),
});
