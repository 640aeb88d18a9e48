/**
 * A member that serves etcd clients with a password, for `etcd_test.ts`. It prints
 * its port, and for each input the bytes that survive a garbage collection.
 *
 * @module
 */
import process from "node:process";
import { EtcdServer } from "../../../etcd/server.ts";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { HOSTS } from "../../../../../tests/support/certificates.ts";

const machine = new KvMachine();
const group = await startMember({
  id: 1,
  members: ["host-1:1"],
  machine,
  storage: new MemoryStorage(),
  transport: new MemoryNetwork().transport(),
});
await group.ready;
const { port } = await EtcdServer.listen({
  group,
  machine,
  host: "127.0.0.1",
  port: 0,
  authenticate: () => false,
  tls: process.argv.includes("--tls") ? () => HOSTS.host : undefined,
});
// Attacks on a port that is not ready yet would prove nothing.
const url = `http://127.0.0.1:${port}/version`;
if (!process.argv.includes("--tls")) await (await fetch(url)).text();

console.log(`port ${port}`);
let count = 0;
process.stdin.on("data", () => {
  // The second collection waits until the first has freed its buffers.
  for (let times = 0; times < 2; times++) Reflect.get(globalThis, "gc")();
  const { external, heapUsed } = process.memoryUsage();
  // On Bun, the heap already includes the buffers.
  const bytes = "Bun" in globalThis ? heapUsed : heapUsed + external;
  console.log(`sample ${++count}: ${bytes}`);
});
process.stdin.on("end", () => process.exit());
