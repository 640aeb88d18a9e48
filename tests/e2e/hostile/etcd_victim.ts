/**
 * A member that serves etcd clients with a password, for `etcd_test.ts`. It prints
 * its port, and for each input the bytes that survive a garbage collection.
 *
 * @module
 */
import process from "node:process";
import { HOSTS } from "../../support/certificates.ts";
import { withMembers } from "../../examples/kv/etcd/cluster.ts";

await withMembers(1, (member) => {
  console.log(`port ${member?.server.port}`);
  let count = 0;
  process.stdin.on("data", () => {
    // The second collection waits until the first has freed its buffers.
    for (let times = 0; times < 2; times++) Reflect.get(globalThis, "gc")();
    const { external, heapUsed } = process.memoryUsage();
    console.log(`sample ${++count}: ${heapUsed + external}`);
  });
  return new Promise((resolve) => process.stdin.on("end", resolve));
}, {
  authenticate: () => false,
  tls: process.argv.includes("--tls") ? () => HOSTS.host : undefined,
});
