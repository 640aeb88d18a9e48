/**
 * Servers that run the example job queue, and `balsa` for their operator.
 *
 * @module
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { BALSA } from "../../../../../src/cli/commands.ts";
import { runProgram } from "../../../../../src/cli/program.ts";
import { executableOf, run } from "../../../../../tools/programs.ts";
import { freePorts } from "../../../ports.ts";
import { type Layout, ProcessCluster } from "../../cluster.ts";
import type { Command, Ended } from "../../process.ts";

export const SOURCE = "examples/job_queue/main.ts";
export const TOKEN = "token-of-the-operator";
export const MAX_SERVERS = 5;

// Every build of `SOURCE` embeds the result.
run(Deno.execPath(), ["task", "build:queue:page"]);

/** One machine. Its directory is the working directory of its process. */
export interface Server {
  /** Identifies the process. The id of its Raft member can differ. */
  readonly id: number;
  readonly address: string;
  readonly url: string;
  readonly directory: string;
  readonly data: string;
}

/** Runs `balsa` with these arguments. */
export type Balsa = (
  args: readonly string[],
) => Promise<Pick<Ended, "code" | "out" | "err">>;

export interface ServersOptions extends Pick<Layout, "network"> {
  /** The servers use them in turn. Default: the compiled executable. */
  readonly programs?: readonly Command[];
  /** Default: in-process, to save the startup time. */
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
export class Servers extends ProcessCluster {
  readonly all: readonly Server[];
  /** The servers in the setting `MEMBERS`, which a process reads at its start. */
  members: readonly Server[] = [];
  /** The setting `DEPLOYMENT`. */
  deployment = "queue";
  /** Further settings of all servers. */
  readonly env: Record<string, string> = { DRAIN_MS: "0" };
  /** Replaces the program of the server with this id, from its next start. */
  readonly installed = new Map<number, Command>();
  readonly #balsa: Balsa;

  private constructor(layout: Layout, balsa: Balsa) {
    super(layout);
    this.#balsa = balsa;
    this.all = Array.from({ length: MAX_SERVERS }, (_, at) => {
      const id = at + 1;
      const directory = this.memberDirectory(id);
      mkdirSync(directory, { recursive: true });
      const [address, url] = [this.address(id), this.url(id)];
      return { id, address, url, directory, data: join(directory, "data") };
    });
    writeFileSync(join(this.directory, "token"), TOKEN);
  }

  /** Reserves the ports and the directories, but starts no process. */
  static async create(options: ServersOptions = {}): Promise<Servers> {
    const { balsa, programs = [[executableOf(SOURCE)]] } = options;
    const ports = {
      raft: await freePorts(MAX_SERVERS),
      http: await freePorts(MAX_SERVERS),
    };
    return new Servers(
      { ...options, ports, programs },
      balsa ?? balsaInProcess,
    );
  }

  /** Adds a line to the log. */
  note(text: string): void {
    this.log.push(`${new Date().toISOString()} ${text}`);
  }

  /** Starts a process. It has no arguments, and only its addresses differ. */
  start(server: Server): void {
    this.note(`start server ${server.id} at ${server.address}`);
    const env = {
      RAFT_ADDRESS: server.address,
      HTTP_URL: server.url,
      MEMBERS: this.members.map(({ address }) => address).join(),
      PUBLIC_URLS: this.members.map(({ url }) => url).join(),
      RAFT_SECRET: "the-secret-of-all-servers-in-this-test",
      ADMIN_TOKEN: TOKEN,
      DEPLOYMENT: this.deployment,
      ...this.env,
    };
    const program = this.installed.get(server.id);
    this.launch(server.id, [], { env, cwd: server.directory, program });
  }

  /** Runs `balsa`. If the command needs a cluster, it uses the servers `via`. */
  async balsa(
    args: readonly string[],
    via: readonly Server[] = this.members,
  ): ReturnType<Balsa> {
    const result = await this.#balsa([...args, ...this.#flags(via)]);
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

  #flags(via: readonly Server[]): string[] {
    if (via.length === 0) return [];
    const endpoints = via.map(({ url }) => `${url}/admin`).join();
    const token = join(this.directory, "token");
    return ["--endpoint", endpoints, "--token-file", token];
  }
}
