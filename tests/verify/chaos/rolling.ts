/**
 * Restarts the members one after another while clients write and read, and
 * counts failed requests. Between the restarts, named groups are created, backed
 * up, restored and deleted.
 *
 * @module
 */
import { balsa } from "../../support/cli/run.ts";
import { Connection, NotSeen } from "../../support/e2e/balancer.ts";
import { sleep } from "../../support/waiting.ts";
import {
  KvCluster,
  type TransportName,
} from "../../support/e2e/examples/kv/cluster.ts";
import type { Command } from "../../support/e2e/process.ts";
import { NamedGroups } from "./rolling_groups.ts";

/** Time limit for a member to become ready after its restart. */
const WAIT_TIMEOUT_MS = 60_000;

export interface RollingOptions {
  /** What the members run after their restart. */
  readonly program: Command;
  /** What the members run at first, and again after a second round of restarts. */
  readonly before?: Command | undefined;
  readonly transport: TransportName;
  /** Additional flags for `serve`. */
  readonly flags?: readonly string[] | undefined;
  readonly clients: number;
  /** How long a client pauses after each write and read, in milliseconds. */
  readonly pauseMs: number;
  /** Number of requests between two restarts. */
  readonly requestsBetween: number;
  readonly report?: ((line: string) => void) | undefined;
}

/**
 * Returns a percentile of numbers.
 *
 * @param share For example 0.99 for the 99th percentile.
 */
export function percentile(numbers: readonly number[], share: number): number {
  const sorted = [...numbers].sort((a, b) => a - b);
  return sorted[
    Math.min(Math.floor(sorted.length * share), sorted.length - 1)
  ] ??
    0;
}

/** Describes the durations of requests. */
export function describeTimes(times: readonly number[]): string {
  const [median, most, longest] = [0.5, 0.99, 1]
    .map((share) => percentile(times, share).toFixed(1));
  return `${times.length} requests, median ${median} ms, 99 % below ${most} ms, longest ${longest} ms`;
}

export interface RollingReport {
  /** Describes each failed request. */
  readonly failures: readonly string[];
  /** Duration of each successful request in milliseconds. */
  readonly times: readonly number[];
  /** Requests that a client sent twice because a connection closed. */
  readonly retriedCount: number;
}

/**
 * A client that knows all members and keeps its connection. It has no health
 * checks. It uses the next member if a member refuses the connection, or closes
 * it between two requests.
 */
class Client {
  retriedCount = 0;
  readonly #ports: readonly number[];
  #turn: number;
  #connection: Connection | undefined;

  constructor(ports: readonly number[], id: number) {
    this.#ports = ports;
    this.#turn = id;
  }

  async send(method: string, path: string, body = ""): Promise<string> {
    const request =
      `${method} ${path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
    for (let attempt = 1;; attempt += 1) {
      if (this.#connection?.isOpen !== true) {
        const port = this.#ports[this.#turn++ % this.#ports.length] ?? 0;
        this.#connection = new Connection(port);
      }
      try {
        const { body, status } = await this.#connection.send(request);
        if (status === 200) return body;
        throw new Error(`${status} ${body}`);
      } catch (error) {
        if (!(error instanceof NotSeen) || attempt > 3 * this.#ports.length) {
          throw error;
        }
        if (!error.message.includes("ECONNREFUSED")) this.retriedCount += 1;
      }
    }
  }

  end(): void {
    this.#connection?.end();
  }
}

/** Waits until `balsa restart-plan` has reserved a member. */
async function untilItMayStop(
  id: number,
  ports: readonly number[],
): Promise<void> {
  const endpoints = ports.map((port) => `127.0.0.1:${port}`).join();
  const flags = ["--endpoint", endpoints, "--wait", `${WAIT_TIMEOUT_MS}ms`];
  const { code, err } = await balsa("restart-plan", `${id}`, ...flags);
  if (code !== 0) throw new Error(err);
}

async function untilReady(url: string): Promise<void> {
  const flags = ["--endpoint", url, "--wait", `${WAIT_TIMEOUT_MS}ms`];
  const { code, err } = await balsa("ready", ...flags);
  if (code !== 0) throw new Error(err);
}

/** Restarts each member, the leader first. With `before`, then rolls back. */
export async function runRolling(
  options: RollingOptions,
): Promise<RollingReport> {
  const { before, program, report = () => {} } = options;
  const cluster = await KvCluster.create({
    programs: [before ?? program],
    transport: options.transport,
    flags: options.flags,
  });
  const ports = cluster.ids.map((id) => cluster.port(id, "http"));
  const failures: string[] = [];
  const times: number[] = [];
  let isOver = false;
  let phase = "before the first restart";
  const clients = Array.from(
    { length: options.clients },
    (_, id) => new Client(ports, id),
  );
  const run = async (client: Client, id: number) => {
    const path = `/kv/client-${id}`;
    const timed = async (method: string, body?: string) => {
      const start = performance.now();
      try {
        const response = await client.send(method, path, body);
        times.push(performance.now() - start);
        return response;
      } catch (error) {
        const ms = Math.round(performance.now() - start);
        failures.push(`${method} ${path} ${phase}, after ${ms} ms: ${error}`);
        return undefined;
      }
    };
    for (let n = 1; !isOver; n += 1) {
      const value = `${id}-${n}`;
      if (await timed("PUT", value) === undefined) continue;
      const found = await timed("GET");
      if (found !== undefined && found !== value) {
        failures.push(`GET ${path} ${phase}: ${found}, expected ${value}`);
      }
      await sleep(options.pauseMs);
    }
  };
  const pause = async () => {
    const from = times.length;
    while (times.length < from + options.requestsBetween) await sleep(10);
    report(`without a restart: ${describeTimes(times.slice(from))}`);
  };
  const groups = new NamedGroups(cluster);
  const restart = async (id: number, release: Command) => {
    await untilItMayStop(id, ports);
    const from = times.length;
    const start = performance.now();
    phase = `while member ${id} stops`;
    const ending = await cluster.end(id, "SIGTERM");
    if (ending.code !== 0) {
      failures.push(`member ${id} ended with ${JSON.stringify(ending)}`);
    }
    phase = `while member ${id} starts`;
    const stopped = performance.now();
    await cluster.start(id, release);
    await untilReady(cluster.url(id));
    const stopMs = Math.round(stopped - start);
    const startMs = Math.round(performance.now() - stopped);
    report(
      `member ${id} stopped in ${stopMs} ms and was ready in ${startMs} ms: ${
        describeTimes(times.slice(from))
      }`,
    );
    phase = `after the restart of member ${id}`;
  };
  const rollOut = async (release: Command) => {
    await groups.prepare();
    await pause();
    const leader = await cluster.leader();
    const order = [leader, ...cluster.ids.filter((id) => id !== leader)];
    for (const [at, id] of order.entries()) {
      await restart(id, release);
      await groups.change(id, order[(at + 1) % order.length] ?? id);
      await pause();
    }
  };
  try {
    await cluster.startAll();
    await cluster.caughtUp();
    const work = Promise.all(clients.map(run));
    await rollOut(program);
    if (before !== undefined) {
      report("rolling back");
      await rollOut(before);
    }
    isOver = true;
    await work;
    report(`${await groups.check()} named groups have their data`);
  } finally {
    isOver = true;
    for (const client of clients) client.end();
    await cluster.close();
  }
  const retriedCount = clients.reduce(
    (sum, one) => sum + one.retriedCount,
    0,
  );
  return { failures, times, retriedCount };
}
