/**
 * Three hosts behind relays, and the rule that every case must keep.
 *
 * @module
 */
import type { Server } from "node:net";
import { join } from "node:path";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import { RpcClient } from "../../support/e2e/rpc.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import type { Calls, HostOptions, Setup, WriteOptions } from "./host.ts";
import { Link, openRelay } from "./relay.ts";

export const IDS = [1, 2, 3];
/** Leads both groups when a case begins. */
export const LEADER = 1;

/** Allowances for framing, and for heartbeats, pings and handshakes. */
const OVERHEAD = 0.05;
const BACKGROUND_BYTES_PER_MS = 15;

export interface Case {
  /** May return a figure to print. */
  run(cluster: Cluster): Promise<unknown>;
  /** Of all links. Default 10. */
  readonly megabitsPerSecond?: number;
  /** How often the case itself moves the leadership. */
  readonly transfers?: number;
  /** The bytes that may cross again because the case interrupts them. */
  readonly interruptedBytes?: number;
}

type Result<Name extends keyof Calls> = Promise<
  Awaited<ReturnType<Calls[Name]>>
>;

class CheckedLink extends Link {
  /** The bytes of the values that have to cross. */
  neededBytes = 0;
}

export class Cluster {
  /** The hosts' log lines since the case began. */
  readonly log: string[] = [];
  readonly #directory = temporaryDirectory();
  readonly #links = new Map<string, CheckedLink>();
  readonly #hosts = new Map<number, { child: TestProcess; rpc: RpcClient }>();
  readonly #relays: Server[] = [];
  readonly #command: Command;
  readonly setup: Setup;
  #ports: number[] = [];
  readonly #members: string[] = [];
  #sum = 0;
  #startMs = performance.now();

  constructor(command: Command, setup: Setup) {
    this.#command = command;
    this.setup = setup;
  }

  async open(): Promise<void> {
    this.#ports = await freePorts(IDS.length);
    for (const [at, port] of (await freePorts(IDS.length)).entries()) {
      const routes = () =>
        new Map([...this.#hosts].map(([id, { child }]) => [
          child.pid,
          [this.link(id, at + 1), this.link(at + 1, id)] as const,
        ]));
      this.#relays.push(
        await openRelay(port, present(this.#ports[at]), routes),
      );
      const scheme = this.setup.transport === "websocket" ? "ws://" : "";
      this.#members.push(`${scheme}127.0.0.1:${port}`);
    }
    for (const id of IDS) this.start(id);
    await this.statuses();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const relay of this.#relays) relay.close();
    for (const { child } of this.#hosts.values()) await child.signal("SIGKILL");
  }

  link(from: number, to: number): CheckedLink {
    const name = `${from}→${to}`;
    if (!this.#links.has(name)) this.#links.set(name, new CheckedLink());
    return present(this.#links.get(name));
  }

  start(id: number): void {
    const options: HostOptions = {
      id,
      setup: this.setup,
      members: this.#members,
      port: present(this.#ports[id - 1]),
      directory: join(this.#directory, `${id}`),
    };
    const child = new TestProcess([...this.#command, JSON.stringify(options)]);
    child.onLine("err", (line) => {
      this.log.push(`${this.#elapsedMs.toFixed(0)} ms, host ${id}: ${line}`);
    });
    this.#hosts.set(id, { child, rpc: new RpcClient(child) });
  }

  async stop(id: number): Promise<void> {
    await this.call(id, "stop");
    await present(this.#hosts.get(id)).child.signal("SIGKILL");
  }

  call<Name extends keyof Calls>(
    id: number,
    name: Name,
    ...args: Parameters<Calls[Name]>
  ): Result<Name> {
    const response = present(this.#hosts.get(id)).rpc.request(name, args);
    return response as Result<Name>;
  }

  async write(
    id: number,
    bytes: number,
    options: WriteOptions = {},
  ): Promise<void> {
    if (id !== LEADER) this.link(id, LEADER).neededBytes += bytes;
    for (const to of IDS.filter((it) => it !== LEADER)) {
      this.link(LEADER, to).neededBytes += bytes;
    }
    const checksum = await this.call(id, "write", bytes, options);
    this.#sum += checksum;
  }

  async statuses(): Result<"status"> {
    return (await Promise.all(IDS.map((id) => this.call(id, "status")))).flat();
  }

  /** Runs a case, and returns its figures and its violations of the rule. */
  async check(one: Case): Promise<{ figures: string[]; violations: string[] }> {
    const { interruptedBytes = 0, megabitsPerSecond = 10, transfers = 0 } = one;
    await this.#settle();
    await this.call(LEADER, "transfer", LEADER);
    await this.call(LEADER, "clear");
    this.#sum = 0;
    const before = await this.#settle();
    for (const link of this.#links.values()) {
      Object.assign(link, { megabitsPerSecond, bytes: 0, neededBytes: 0 });
    }
    this.log.length = 0;
    this.#startMs = performance.now();

    const figure = await one.run(this);
    const after = await this.#settle();

    const figures = [`${(this.#elapsedMs / 1_000).toFixed(1)} s`];
    const violations = [];
    const terms = Math.max(...after.map((it, at) => it - present(before[at])));
    if (terms !== transfers) {
      violations.push(`the term rose by ${terms}, expected ${transfers}`);
    }
    const slack = interruptedBytes + this.#elapsedMs * BACKGROUND_BYTES_PER_MS;
    for (const [name, { bytes, neededBytes }] of [...this.#links].sort()) {
      const sent = `${name} ${(bytes / 1e6).toFixed(2)} MB`;
      if (bytes > 200_000) figures.push(sent);
      if (Math.abs(bytes - neededBytes) > neededBytes * OVERHEAD + slack) {
        violations.push(`${sent}, expected ${(neededBytes / 1e6).toFixed(2)}`);
      }
    }
    if (typeof figure === "string") figures.push(figure);
    return { figures, violations };
  }

  get #elapsedMs(): number {
    return performance.now() - this.#startMs;
  }

  /** Waits for the values and any duplicates to arrive, and returns the terms. */
  async #settle(): Promise<number[]> {
    const everyMs = 250;
    for (const id of IDS) {
      await until(async () => await this.call(id, "sum") === this.#sum, {
        what: `find the written values on host ${id}`,
        everyMs,
      });
    }
    let total = -Infinity;
    return await until(async () => {
      const previous = total;
      total = [...this.#links.values()].reduce((all, it) => all + it.bytes, 0);
      const isDrained = total - previous < 20_000;
      const all = await this.statuses();
      return isDrained && all.every((it) => it.ready) &&
        all.map((it) => it.term);
    }, { what: "see ready members and drained links", everyMs });
  }
}
