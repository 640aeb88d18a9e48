/**
 * Two clusters of three hosts and a mover, each process in a network namespace.
 *
 * @module
 */
import { EventEmitter } from "node:events";
import { mkdirSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { bundleOf } from "../../../tools/programs.ts";
import type { Network } from "../../support/e2e/network.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import { RpcClient } from "../../support/e2e/rpc.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { Breakpoints } from "./breakpoints.ts";
import type { Calls, HostOptions, Sighting } from "./host.ts";
import { Mover, readPeakBytes } from "./mover.ts";

const SETUPS = [
  ["deno", "deno-kv"],
  ["bun", "sqlite"],
  ["node", "wal"],
  ["deno", "wal"],
  ["bun", "wal"],
  ["node", "sqlite"],
] as const;
const FLAGS: Partial<Record<string, string[]>> = { deno: ["--unstable-kv"] };
export const SITE_SIZE = SETUPS.length + 1;
/** A tenant in each cluster that stays where it is. */
export const NEIGHBOR = "kv-neighbor";

type Result<Name extends keyof Calls> = Promise<
  Awaited<ReturnType<Calls[Name]>>
>;

/** Returns the commands of the hosts, and then `balsa` on each runtime. */
export function buildCommands(): Command[] {
  const host = bundleOf("tests/verify/moves/host.ts");
  return [
    ...SETUPS.map(([runtime]) =>
      commandFor(runtime, ...FLAGS[runtime] ?? [], host)
    ),
    ...RUNTIMES.map((runtime) =>
      commandFor(runtime, bundleOf("src/cli/main.ts"))
    ),
  ];
}

/** A host, across its restarts. */
export class Server {
  readonly id: number;
  readonly label: string;
  readonly #site: Site;
  readonly #command: Command;
  readonly #lives: { child: TestProcess; rpc: RpcClient<Sighting> }[] = [];

  constructor(site: Site, id: number, label: string, command: Command) {
    this.id = id;
    this.label = label;
    this.#site = site;
    this.#command = [...site.network.enter(id), ...command];
    this.start();
  }

  get address(): string {
    return `${this.#site.network.host(this.id)}:80`;
  }

  get tokenFile(): string {
    return join(this.#site.directory, `${this.id}`, "token");
  }

  get sightings(): Sighting[] {
    return this.#lives.flatMap(({ rpc }) => rpc.notifications);
  }

  get #life() {
    return present(this.#lives.at(-1));
  }

  start(): void {
    const child = new TestProcess(this.#command);
    child.onLine("err", (line) => this.#site.record(this, line));
    this.#lives.push({ child, rpc: new RpcClient(child) });
  }

  async kill(): Promise<void> {
    await this.#life.child.signal("SIGKILL");
  }

  call<Name extends keyof Calls>(
    name: Name,
    ...args: Parameters<Calls[Name]>
  ): Result<Name> {
    return this.#life.rpc.request(name, args) as Result<Name>;
  }

  listFiles(): string[] {
    const path = join(this.#site.directory, `${this.id}`, "raft");
    return readdirSync(path, { recursive: true, encoding: "utf8" });
  }

  /** Returns a function that tells how far the resident memory has peaked above now. */
  measureMemory(): () => number {
    const { child } = this.#life;
    writeFileSync(`/proc/${child.pid}/clear_refs`, "5");
    const before = readPeakBytes(child);
    return () => readPeakBytes(child) - before;
  }
}

/** Shared by all sites, because `network.lose` replaces all earlier rules. */
const isolated = new Map<Site, Server | Mover>();

export class Site {
  readonly directory = temporaryDirectory();
  readonly breakpoints = new Breakpoints(this.directory);
  /** Emits each line that a process logs, as an event with that process. */
  readonly lines = new EventEmitter();
  readonly log: string[] = [];
  readonly network: Network;
  readonly hosts: readonly Server[];
  readonly clusters: readonly (readonly Server[])[];
  readonly mover: Mover;

  constructor(network: Network, firstId: number, commands: readonly Command[]) {
    this.network = network;
    const addresses = SETUPS.map((_, at) =>
      `${network.host(firstId + at)}:7000`
    );
    this.hosts = SETUPS.map(([runtime, storage], at) => {
      const first = at - at % 3;
      const options: HostOptions = {
        deployment: `cluster-${first}`,
        token: `token-of-${first}`,
        address: present(addresses[at]),
        members: addresses.slice(first, first + 3),
        storage,
        directory: join(this.directory, `${firstId + at}`),
        breakpoints: this.directory,
      };
      mkdirSync(options.directory);
      writeFileSync(join(options.directory, "token"), options.token);
      const command = [...present(commands[at]), JSON.stringify(options)];
      return new Server(this, firstId + at, `${runtime}/${storage}`, command);
    });
    this.clusters = [this.hosts.slice(0, 3), this.hosts.slice(3)];
    const moverId = firstId + SETUPS.length;
    this.mover = new Mover(this, moverId, commands.slice(SETUPS.length));
  }

  async open(): Promise<void> {
    await Promise.all(this.hosts.map((host) => host.call("ready")));
    for (const [host] of this.clusters) await host?.call("create", NEIGHBOR, 0);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.hosts, this.mover].map((it) => it.kill()));
    this.isolate(undefined);
    rmSync(this.directory, { recursive: true });
  }

  record(server: Server | Mover, line: string): void {
    this.log.push(
      `${performance.now().toFixed(0)} ms, ${server.label}: ${line}`,
    );
    this.lines.emit(line, server);
  }

  /** Drops all packets from and to a server. `undefined` heals this site. */
  isolate(server: Server | Mover | undefined): void {
    if (server) isolated.set(this, server);
    else isolated.delete(this);
    this.network.lose(
      [...isolated].flatMap(([{ hosts, mover }, { id }]) =>
        [...hosts, mover].flatMap((peer) => [
          { from: id, to: peer.id, share: 1 },
          { from: peer.id, to: id, share: 1 },
        ])
      ),
    );
  }
}
