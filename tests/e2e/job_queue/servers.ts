/**
 * Servers that run the example job queue, and `balsa` for their operator.
 *
 * @module
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { BALSA } from "../../../src/admin/cli/commands.ts";
import { runProgram } from "../../../src/admin/cli/program.ts";
import { executableOf } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import type { Program } from "../chaos/program.ts";
import { type Ended, ServerProcess } from "../kv/server_process.ts";

export const SOURCE = "examples/job_queue/main.ts";
export const TOKEN = "token-of-the-operator";
export const MAX_SERVERS = 5;

/** One machine. Its directory is the working directory of its process. */
export interface Server {
  readonly name: string;
  readonly address: string;
  readonly url: string;
  readonly directory: string;
  readonly data: string;
}

/** Runs `balsa` with these arguments. */
export type Balsa = (
  args: readonly string[],
) => Promise<Pick<Ended, "code" | "out" | "err">>;

/** Options of {@linkcode Servers.create}. */
export interface ServersOptions {
  /** The servers use them in turn. Default: the compiled executable. */
  readonly programs?: readonly Program[];
  /** Default: within this process, which saves the time for its start. */
  readonly balsa?: Balsa;
  /** Default: a temporary directory. */
  readonly directory?: string;
}

const balsaInProcess: Balsa = async (args) => {
  const [out, err]: [string[], string[]] = [[], []];
  const code = await runProgram(BALSA, args, {
    out: (line) => out.push(line),
    err: (line) => err.push(line),
    write: () => Promise.reject(new Error("Cannot write bytes in a test")),
    written: () => Promise.resolve(),
  });
  return { code, out: out.join("\n"), err: err.join("\n") };
};

/** Five servers, of which any number run. */
export class Servers {
  readonly all: readonly Server[];
  readonly directory: string;
  /** The servers in the setting `MEMBERS`, which a process reads at its start. */
  members: readonly Server[] = [];
  /** The setting `DEPLOYMENT`. */
  deployment = "queue";
  /** Further settings of all servers. */
  readonly env: Record<string, string> = { DRAIN_MS: "0" };
  readonly #options: ServersOptions;
  readonly #programs: readonly Program[];
  readonly #running = new Map<Server, ServerProcess>();
  /** The processes whose end is no surprise. */
  readonly #ending = new Set<ServerProcess>();
  readonly #log: string[] = [];
  #failure: Error | undefined;

  private constructor(options: ServersOptions, ports: readonly number[]) {
    this.#options = options;
    this.#programs = options.programs ??
      [{ executable: executableOf(SOURCE), args: [] }];
    this.directory = options.directory ?? temporaryDirectory();
    this.all = Array.from({ length: MAX_SERVERS }, (_, at) => {
      const name = "abcde".charAt(at);
      const directory = join(this.directory, name);
      mkdirSync(directory, { recursive: true });
      const address = `127.0.0.1:${ports[at]}`;
      const url = `http://127.0.0.1:${ports[MAX_SERVERS + at]}`;
      return { name, address, url, directory, data: join(directory, "data") };
    });
    writeFileSync(join(this.directory, "token"), TOKEN);
  }

  /** Reserves the ports and the directories, but starts no process. */
  static async create(options: ServersOptions = {}): Promise<Servers> {
    return new Servers(options, await freePorts(2 * MAX_SERVERS));
  }

  /** The notes, and the lines of all processes that have ended, by their time. */
  get log(): string {
    const timeOf = (line: string) => line.slice(0, line.indexOf(" "));
    return this.#log.toSorted((a, b) => timeOf(a).localeCompare(timeOf(b)))
      .join("\n");
  }

  /** Adds a line to the log. */
  note(text: string): void {
    this.#log.push(`${new Date().toISOString()} ${text}`);
  }

  /** Starts a process. It has no arguments, and only its addresses differ. */
  start(server: Server): void {
    if (this.#failure) throw this.#failure;
    this.note(`start ${server.name} at ${server.address}`);
    const env = {
      RAFT_ADDRESS: server.address,
      HTTP_URL: server.url,
      MEMBERS: this.members.map(({ address }) => address).join(),
      RAFT_SECRET: "the-secret-of-all-servers-in-this-test",
      ADMIN_TOKEN: TOKEN,
      DEPLOYMENT: this.deployment,
      ...this.env,
    };
    const at = this.all.indexOf(server) % this.#programs.length;
    const script = `cd '${server.directory}' && exec "$@"`;
    const child = new ServerProcess([], env, script, this.#programs[at]);
    this.#running.set(server, child);
    void child.ended.then(({ code, err, signal }) => {
      this.#running.delete(server);
      for (const line of err.split(/\n(?=\d{4}-)/).filter(Boolean)) {
        this.#log.push(line.replace(" balsa ", ` ${server.name}: `));
      }
      const ending = `${server.name} has ended with ${signal ?? code}`;
      this.note(ending);
      if (!this.#ending.has(child)) {
        this.#failure ??= new Error(`${ending}: ${err}`);
      }
    });
  }

  /** Returns the exit code of a process that must end because of `cause`. */
  async end(
    server: Server,
    cause: NodeJS.Signals | (() => Promise<unknown>),
  ): Promise<number | null> {
    const child = this.#running.get(server);
    if (child === undefined) {
      throw this.#failure ?? new Error(`Cannot end ${server.name}: it is down`);
    }
    this.#ending.add(child);
    if (typeof cause === "string") child.send(cause);
    else await cause();
    return (await child.end()).code;
  }

  /** Kills these processes, by default all. */
  async kill(servers: Iterable<Server> = this.#running.keys()): Promise<void> {
    await Promise.all([...servers].map((it) => this.end(it, "SIGKILL")));
  }

  /** Kills all processes, and starts no further ones. */
  async close(): Promise<void> {
    this.#failure ??= new Error("The servers were closed");
    await this.kill();
  }

  /** Runs `balsa`. If the command needs a cluster, it uses the servers `via`. */
  async balsa(
    args: readonly string[],
    via: readonly Server[] = this.members,
  ): ReturnType<Balsa> {
    const result = await (this.#options.balsa ?? balsaInProcess)([
      ...args,
      ...this.#flags(via),
    ]);
    this.note(`balsa ${args.join(" ")}: ${result.code} ${result.err}`);
    return result;
  }

  /** Like {@linkcode balsa}, but always within this process and without a note. */
  poll(
    args: readonly string[],
    via: readonly Server[] = this.members,
  ): ReturnType<Balsa> {
    return balsaInProcess([...args, ...this.#flags(via)]);
  }

  /** Like `until`, but also fails if a process has ended unexpectedly. */
  until<T>(
    what: string,
    probe: () => T | false | undefined | Promise<T | false | undefined>,
    everyMs = 150,
  ): Promise<T> {
    return until<T>(
      () => this.#failure ? Promise.reject(this.#failure) : probe(),
      {
        what,
        everyMs,
      },
    );
  }

  #flags(via: readonly Server[]): string[] {
    if (via.length === 0) return [];
    const endpoints = via.map(({ url }) => `${url}/admin`).join();
    const token = join(this.directory, "token");
    return ["--endpoint", endpoints, "--token-file", token];
  }
}
