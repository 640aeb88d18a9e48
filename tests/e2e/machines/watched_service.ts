/**
 * Calls a handler that computes for too long, and prints `returned` if the process
 * survives. The arguments are a data directory, an address and a mode.
 *
 * @module
 */
import process from "node:process";
import { isMainThread, Worker } from "node:worker_threads";
import * as z from "zod/mini";
import { defineMachine } from "../../../mod.ts";
import { shutDownOnSignal, startMember } from "../../../src/member/mod.ts";
import { runWorker, WorkerHost } from "../../../src/workers/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";

const [directory = "", address = "", mode] = process.argv.slice(2);
const limits = { timeoutMs: 120_000 };

const newMachine = defineMachine({
  state: {},
  commands: {
    spin: {
      input: z.number(),
      run(_, ms) {
        const start = process.cpuUsage();
        for (let usedMs = 0; usedMs < ms;) {
          const { system, user } = process.cpuUsage(start);
          usedMs = (system + user) / 1_000;
        }
      },
    },
  },
});

async function startOnWorker() {
  const host = await WorkerHost.start<{ spinner: typeof newMachine }>({
    deployment: "watched",
    address,
    workers: 1,
    newWorker: () => new Worker(new URL(import.meta.url)),
    data: directory,
    transport: new TcpTransport(),
  });
  shutDownOnSignal(host);
  const members = [{ id: 1, address }];
  return await host.startGroup({
    group: 1,
    id: 1,
    members,
    machine: "spinner",
    limits,
  });
}

async function startHere() {
  const machine = newMachine();
  const member = await startMember({
    address,
    members: [address],
    directory,
    machine,
    limits,
  });
  shutDownOnSignal(member, { watchdog: mode !== "off" });
  return member;
}

if (isMainThread) {
  if (mode === "unavailable") {
    Reflect.deleteProperty(globalThis, "SharedArrayBuffer");
  }
  const { commands } =
    await (mode === "worker" ? startOnWorker() : startHere());
  if (mode === "unavailable") await commands.spin(0);
  else if (mode === "series") {
    await Promise.all(Array.from({ length: 7 }, () => commands.spin(1_000)));
  } else await commands.spin(mode === "off" ? 7_000 : 1e9);
  console.log("returned");
} else {
  runWorker({
    machines: { spinner: newMachine },
    storage: (_, directory: string) => new WalStorage({ directory }),
    transport: () => new TcpTransport({ listen: false }),
  });
}
