/**
 * Hosts with write-ahead logs and TCP in one process, for any number of groups.
 *
 * @module
 */
import { join } from "node:path";
import process from "node:process";
import { type RaftGroup, RaftHost } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { CountingMachine } from "./hosts.ts";
import type { Envelope } from "../src/contracts/transport.ts";
import { freePorts } from "../tests/support/ports.ts";

/** A member whose machine counts commands. */
export type Counter = RaftGroup<Uint8Array, number, void, number>;

/** The command of every write. */
export const COMMAND: Uint8Array = new Uint8Array(256).fill(120);

/** Starts hosts, which run until the process ends. */
export async function startHosts(
  directory: string,
  count: number,
  roundTripMs = 0,
): Promise<RaftHost[]> {
  const ports = await freePorts(count);
  return await Promise.all(ports.map((port) =>
    RaftHost.start({
      deployment: "bench",
      address: `127.0.0.1:${port}`,
      storage: new WalStorage({ directory: join(directory, `${port}`) }),
      transport: roundTripMs === 0
        ? new TcpTransport()
        : new DelayedTransport(roundTripMs / 2),
    })
  ));
}

/** Starts a member of a group on each host, and waits until all are ready. */
export async function startGroup(
  hosts: readonly RaftHost[],
  group: number,
  quiesceTicks = 0,
): Promise<Counter[]> {
  const members = hosts.map(({ address }, at) => ({ id: at + 1, address }));
  return await Promise.all(hosts.map(async (host, at) => {
    const member = await host.startGroup({
      group,
      id: at + 1,
      members,
      machine: new CountingMachine(),
      tuning: { quiesceTicks },
    });
    await member.ready;
    return member;
  }));
}

/** Returns how long `work` takes, and the CPU time of all threads. */
export async function timed<T>(
  work: () => Promise<T>,
): Promise<{ result: T; ms: number; cpuMs: number }> {
  const startedAt = performance.now();
  const before = process.cpuUsage();
  const result = await work();
  const ms = performance.now() - startedAt;
  const { system, user } = process.cpuUsage(before);
  return { result, ms, cpuMs: (system + user) / 1_000 };
}

/** Holds each frame back before it is sent, like a long network path. */
class DelayedTransport extends TcpTransport {
  readonly #delayMs: number;

  constructor(delayMs: number) {
    super();
    this.#delayMs = delayMs;
  }

  override send(address: string, envelopes: readonly Envelope[]): boolean {
    setTimeout(() => super.send(address, envelopes), this.#delayMs);
    return true;
  }
}
