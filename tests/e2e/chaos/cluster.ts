/**
 * A cluster of real processes that can be killed and restarted.
 *
 * @module
 */
import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { eachLine } from "../../../examples/kv/server/launcher.ts";
import { HOSTS } from "../../support/certificates.ts";
import type { Network } from "./network.ts";
import { startNginx } from "./nginx.ts";
import type { Program } from "./program.ts";
import { until, withTimeout } from "../../support/waiting.ts";
import { freePorts } from "../../support/ports.ts";
import { sendSignal } from "../../support/processes.ts";

/** The values of `--transport`. */
export type TransportName = "tcp" | "http" | "websocket";

/** Returns true if `text` is a {@linkcode TransportName}. */
export function isTransport(text: string): text is TransportName {
  return ["tcp", "http", "websocket"].includes(text);
}

/** What the members run, and how they are connected. */
export interface MemberOptions {
  /** The program of all members, or an array with the program of each one. */
  readonly program: Program | readonly Program[];
  readonly transport: TransportName;
  /**
   * True for mutual TLS between the members. With WebSockets, they connect
   * through nginx with TLS and use a secret instead. Default: no TLS.
   */
  readonly hasTls?: boolean | undefined;
}

/** Options of a cluster. */
export interface ClusterOptions extends MemberOptions {
  readonly size: number;
  /** Additional flags for `serve`. */
  readonly flags?: readonly string[] | undefined;
  /** Where the members run. Default: in the network of this process. */
  readonly network?: Network | undefined;
}

/** The parts of `/status` that the tests need. */
export interface MemberView {
  readonly id: number;
  readonly role: string;
  readonly term: number;
  readonly leader: number | null;
  readonly commit: number;
  readonly applied: number;
}

/** How a process ended. */
export interface Ending {
  readonly code: number | null;
  readonly signal: string | null;
}

interface Running {
  readonly child: ChildProcess;
  readonly ended: Promise<Ending>;
}

const START_MS = 60_000;
const POLL_MS = 25;
const LOG_LINES = 200;

/** Members as processes. All their data is in one temporary directory. */
export class ProcessCluster {
  readonly directory: string;
  readonly ids: readonly number[];
  /** The latest lines that the members wrote to standard error. */
  readonly log: string[] = [];
  readonly #options: ClusterOptions;
  readonly #ports: readonly number[];
  readonly #running = new Map<number, Running>();
  #killProxy: (() => Promise<void>) | undefined;
  #removed = false;

  /** Needs two free ports per member; see {@linkcode freePorts}. */
  constructor(options: ClusterOptions, ports: readonly number[]) {
    this.#options = options;
    this.#ports = ports;
    this.ids = Array.from({ length: options.size }, (_, i) => i + 1);
    this.directory = mkdtempSync(join(tmpdir(), "balsa-kv-"));
    if (options.hasTls !== true) return;
    writeFileSync(join(this.directory, "secret"), crypto.randomUUID());
    for (const [name, pem] of Object.entries(HOSTS.host)) {
      writeFileSync(join(this.directory, name), pem);
    }
  }

  /** Reserves ports and a directory. Does not start the members. */
  static async create(options: ClusterOptions): Promise<ProcessCluster> {
    return new ProcessCluster(options, await freePorts(2 * options.size));
  }

  /** Ids of the running members. */
  get live(): readonly number[] {
    return this.ids.filter((id) => this.#running.has(id));
  }

  /** The URL of a member, without a trailing slash. */
  url(id: number): string {
    return `http://${this.#host(id)}:${this.#ports[id - 1]}`;
  }

  /** The address of a member for other members. */
  raftAddress(id: number): string {
    if (this.#options.transport !== "websocket") return this.#raftPort(id);
    return this.hasProxy
      ? `wss://${this.#raftPort(1)}/${id}/raft`
      : `${this.url(id).replace("http", "ws")}/raft`;
  }

  /** True if the members reach each other through nginx. */
  get hasProxy(): boolean {
    const { hasTls = false, transport } = this.#options;
    return hasTls && transport === "websocket";
  }

  /** Kills nginx if it is running, and starts it. */
  async restartProxy(): Promise<void> {
    await this.#killProxy?.();
    const urls = this.ids.map((id) => this.url(id));
    this.#killProxy = await startNginx(this.directory, this.#raftPort(1), urls);
  }

  /** The data directory of a member. */
  memberDirectory(id: number): string {
    return join(this.directory, `member-${id}`);
  }

  /** Number of the oldest remaining segment of a member's log. */
  oldestSegment(id: number): number {
    const names = readdirSync(this.memberDirectory(id));
    const numbers = names.filter((name) => name.endsWith(".wal"))
      .map((name) => Number.parseInt(name, 10));
    return Math.min(...numbers);
  }

  /** The arguments of `serve` for a member. */
  serveArguments(id: number): string[] {
    return [
      "serve",
      ...["--id", `${id}`],
      ...["--http", `${this.#host(id)}:${this.#ports[id - 1]}`],
      ...["--raft", this.raftAddress(id)],
      ...["--data", this.memberDirectory(id)],
      "--members",
      this.ids.map((member) => `${member}=${this.raftAddress(member)}`).join(),
      ...["--transport", this.#options.transport],
      ...(this.hasProxy
        ? [...["--ca", join(this.directory, "ca")], ...[
          "--secret-file",
          join(this.directory, "secret"),
        ]]
        : this.#options.hasTls === true
        ? Object.keys(HOSTS.host).flatMap((name) => [
          `--tls-${name}`,
          join(this.directory, name),
        ])
        : []),
      ...(this.#options.flags ?? []),
    ];
  }

  /**
   * Starts a member, by default with the program of the cluster. Resolves when
   * the member is ready.
   */
  async start(
    id: number,
    program: MemberOptions["program"] = this.#options.program,
  ): Promise<void> {
    if (this.#removed) throw new Error("Cannot start: the cluster is removed");
    const { network } = this.#options;
    const programs = [program].flat();
    const own = programs[(id - 1) % programs.length];
    if (own === undefined) throw new Error("Cannot start: no program");
    const [command = "", ...args] = [
      ...network?.enter(id) ?? [],
      own.executable,
      ...own.args,
      ...this.serveArguments(id),
      // Members must exit when the test process ends, even if it crashes.
      "--exit-with-stdin",
    ];
    const child = spawn(command, args, {
      // Members in a network of their own do not use loopback addresses.
      env: { ...process.env, BALSA_INSECURE: "true" },
      stdio: ["pipe", "pipe", "pipe"],
    });
    child.stdin.on("error", () => {});
    const ended = new Promise<Ending>((resolve) => {
      child.on("error", () => resolve({ code: null, signal: null }));
      child.on("close", (code, signal) => resolve({ code, signal }));
    });
    const ready = new Promise<void>((resolve) => {
      eachLine(child.stdout, (line) => {
        if (line.startsWith(`ready id=${id} `)) resolve();
      });
    });
    eachLine(child.stderr, (line) => this.#note(`${id}: ${line}`));
    this.#running.set(id, { child, ended });
    const outcome = await withTimeout(
      Promise.race([ready.then(() => "ready"), ended]),
      START_MS,
      `start member ${id}`,
    );
    if (outcome === "ready") return;
    this.#running.delete(id);
    throw new Error(
      `Cannot start member ${id}: it ended with ${JSON.stringify(outcome)}\n${
        this.log.join("\n")
      }`,
    );
  }

  /** Starts all members that are not running. */
  async startAll(): Promise<void> {
    if (this.hasProxy && this.#killProxy === undefined) {
      await this.restartProxy();
    }
    const down = this.ids.filter((id) => !this.#running.has(id));
    await Promise.all(down.map((id) => this.start(id)));
  }

  /** Sends a signal to members. Resolves when their processes have ended. */
  async signal(
    ids: readonly number[],
    signal: "SIGKILL" | "SIGTERM" | "SIGINT",
  ): Promise<Ending[]> {
    const hit = ids.flatMap((id) => this.#running.get(id) ?? []);
    for (const id of ids) this.#running.delete(id);
    for (const { child } of hit) sendSignal(child, signal);
    return await withTimeout(
      Promise.all(hit.map(({ ended }) => ended)),
      START_MS,
      `end members ${ids} by ${signal}`,
    );
  }

  /** Resolves when a member has ended by itself. */
  async ended(id: number): Promise<Ending | undefined> {
    const ending = await withTimeout(
      Promise.resolve(this.#running.get(id)?.ended),
      START_MS,
      `see the end of member ${id}`,
    );
    this.#running.delete(id);
    return ending;
  }

  /** Pauses the process of a member until {@linkcode resume} is called. */
  pause(id: number): void {
    this.#send(id, "SIGSTOP");
  }

  /** Resumes the process of a member. */
  resume(id: number): void {
    this.#send(id, "SIGCONT");
  }

  /**
   * Returns a member's status; `undefined` if the member does not respond
   * within `timeoutMs`.
   */
  async view(id: number, timeoutMs = 1_000): Promise<MemberView | undefined> {
    try {
      const response = await fetch(`${this.url(id)}/status`, {
        signal: AbortSignal.timeout(timeoutMs),
      });
      return await response.json();
    } catch {
      return undefined;
    }
  }

  /** Returns the highest term that any member reports. */
  async term(): Promise<number> {
    return await this.#until("read the term", async () => {
      const views = await Promise.all(this.ids.map((id) => this.view(id)));
      const terms = views.flatMap((view) =>
        view === undefined ? [] : view.term
      );
      return terms.length === 0 ? undefined : Math.max(...terms);
    });
  }

  /** Waits for a running leader and returns its id. */
  async leader(): Promise<number> {
    return await this.#until("find a leader", async () => {
      const views = await Promise.all(this.live.map((id) => this.view(id)));
      const leaders = views.flatMap((view) =>
        view?.role === "leader" ? [view] : []
      ).sort((a, b) => b.term - a.term);
      return leaders[0]?.id;
    });
  }

  /** Waits until all running members report that they have caught up. */
  async caughtUp(): Promise<void> {
    await this.#until("catch up", async () => {
      const responses = await Promise.all(
        this.live.map((id) => this.#ready(id)),
      );
      return responses.every(Boolean) ? true : undefined;
    });
  }

  /** Waits until all members have committed and applied the same entries. */
  async quiet(): Promise<void> {
    await this.#until("come to rest", async () => {
      const views = await Promise.all(this.ids.map((id) => this.view(id)));
      const marks = new Set(
        views.flatMap((view) =>
          view === undefined ? [null] : [view.commit, view.applied]
        ),
      );
      return marks.size === 1 && !marks.has(null) ? true : undefined;
    });
  }

  /** Kills all members and removes their data. */
  async remove(): Promise<void> {
    this.#removed = true;
    await this.signal(this.live, "SIGKILL");
    await this.#killProxy?.();
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 3 });
  }

  #raftPort(id: number): string {
    return `${this.#host(id)}:${this.#ports[this.#options.size + id - 1]}`;
  }

  #host(id: number): string {
    return this.#options.network?.host(id) ?? "127.0.0.1";
  }

  #send(id: number, signal: NodeJS.Signals): void {
    const running = this.#running.get(id);
    if (running === undefined) throw new Error(`Cannot find member ${id}`);
    sendSignal(running.child, signal);
  }

  async #ready(id: number): Promise<boolean> {
    try {
      const response = await fetch(`${this.url(id)}/readyz`, {
        signal: AbortSignal.timeout(1_000),
      });
      await response.arrayBuffer();
      return response.ok;
    } catch {
      return false;
    }
  }

  async #until<T>(
    what: string,
    probe: () => Promise<T | undefined>,
  ): Promise<T> {
    try {
      return await until(probe, { what, limitMs: START_MS, everyMs: POLL_MS });
    } catch (cause) {
      throw new Error(`${cause}\n${this.log.join("\n")}`, { cause });
    }
  }

  #note(line: string): void {
    this.log.push(line);
    if (this.log.length > LOG_LINES) this.log.shift();
  }
}
