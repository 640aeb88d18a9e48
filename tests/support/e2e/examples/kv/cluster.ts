/**
 * Starts a cluster of key-value servers and queries their status.
 *
 * @module
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { HOSTS } from "../../../certificates.ts";
import { present } from "../../../present.ts";
import type { Network } from "../../network.ts";
import { startNginx } from "../../nginx.ts";
import { freePorts } from "../../../ports.ts";
import { type Layout, ProcessCluster } from "../../cluster.ts";
import type { Command, TestProcess } from "../../process.ts";
import { buildProgram } from "./program.ts";

/** The values of `--transport`. */
export type TransportName = "tcp" | "http" | "websocket";

/** Returns true if `text` is a {@linkcode TransportName}. */
export function isTransport(text: string): text is TransportName {
  return ["tcp", "http", "websocket"].includes(text);
}

/** What the members run, and how they are connected. */
export interface MemberOptions {
  /** Assigned round-robin. Default: the server on the runtime of the test. */
  readonly programs?: readonly Command[];
  /** Default: TCP. */
  readonly transport?: TransportName;
  /**
   * True for mutual TLS between the members. With WebSockets, they connect
   * through nginx with TLS and use a secret instead. Default: no TLS.
   */
  readonly hasTls?: boolean | undefined;
}

export interface ClusterOptions extends MemberOptions {
  /** Default: 3. */
  readonly size?: number;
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
  readonly firstIndex: number;
}

export class KvCluster extends ProcessCluster {
  readonly ids: readonly number[];
  /** Additional flags for all later starts. */
  readonly flags: string[];
  /** True if the members reach each other through nginx. */
  readonly hasProxy: boolean;
  readonly #options: ClusterOptions;
  #proxy: TestProcess | undefined;

  protected constructor(options: ClusterOptions, layout: Layout) {
    super(layout);
    const { flags = [], hasTls = false, transport = "tcp" } = options;
    this.#options = options;
    this.ids = present(layout.ports.raft).map((_, at) => at + 1);
    this.hasProxy = hasTls && transport === "websocket";
    const tlsFlags = hasTls ? this.#writeCredentials() : [];
    this.flags = ["--transport", transport, ...tlsFlags, ...flags];
  }

  /** Reserves ports and a directory. Does not start the members. */
  static async create(options: ClusterOptions = {}): Promise<KvCluster> {
    const { network, programs = [buildProgram()], size = 3 } = options;
    const ports = {
      raft: await freePorts(size),
      proxy: await freePorts(1),
      http: await freePorts(size),
    };
    return new KvCluster(options, { network, ports, programs });
  }

  /** The address of a member for other members. */
  raftAddress(id: number): string {
    if (this.#options.transport !== "websocket") return this.address(id);
    return this.hasProxy
      ? `wss://${this.address(1, "proxy")}/${id}/raft`
      : `ws://${this.address(id)}/raft`;
  }

  serveArguments(id: number): string[] {
    const members = this.ids.map((it) => `${it}=${this.raftAddress(it)}`);
    return [
      ...["serve", "--id", `${id}`, "--data", this.memberDirectory(id)],
      ...["--raft", this.raftAddress(id), "--members", members.join()],
      ...this.hasProxy ? ["--raft-listen", this.address(id)] : [],
      ...["--http", this.address(id, "http")],
      ...this.flags,
      // Members must exit when the test process ends, even if it crashes.
      "--exit-with-stdin",
    ];
  }

  /** Resolves when the member is ready. */
  async start(id: number, program?: Command): Promise<void> {
    const ca = join(this.directory, "ca");
    const env = {
      // Members in a network of their own do not use loopback addresses.
      BALSA_INSECURE: "true",
      ...this.hasProxy && { DENO_CERT: ca, NODE_EXTRA_CA_CERTS: ca },
    };
    await this.launch(id, this.serveArguments(id), { env, program })
      .line(new RegExp(`^ready id=${id} `));
  }

  /** Starts all members that are not running. */
  async startAll(): Promise<void> {
    if (this.hasProxy && this.#proxy === undefined) await this.restartProxy();
    const down = this.ids.filter((id) => !this.live.includes(id));
    await Promise.all(down.map((id) => this.start(id)));
  }

  async restartProxy(): Promise<void> {
    await this.#proxy?.signal("SIGKILL");
    const urls = this.ids.map((id) => `http://${this.address(id)}`);
    const address = this.address(1, "proxy");
    this.#proxy = await startNginx(this.directory, address, urls);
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
  term(): Promise<number> {
    return this.until(
      "read the term",
      async () => (await this.#views())[0]?.term,
    );
  }

  /** Waits for a running leader and returns its id. */
  leader(): Promise<number> {
    return this.until(
      "find a leader",
      async () =>
        (await this.#views()).find(({ role }) => role === "leader")?.id,
    );
  }

  /** Waits until these members, or all running ones, have caught up. */
  async caughtUp(ids?: readonly number[]): Promise<void> {
    const isReady = (id: number) =>
      fetch(`${this.url(id)}/readyz`, { signal: AbortSignal.timeout(1_000) })
        .then((response) => response.text().then(() => response.ok))
        .catch(() => false);
    await this.until(
      "catch up",
      async () =>
        (await Promise.all((ids ?? this.live).map(isReady))).every(Boolean),
    );
  }

  /** Waits until all members have committed and applied the same entries. */
  async quiet(): Promise<void> {
    await this.until("come to rest", async () => {
      const views = await this.#views();
      const indexes = views.flatMap(({ applied, commit }) => [applied, commit]);
      return views.length === this.ids.length && new Set(indexes).size === 1;
    });
  }

  override async close(): Promise<void> {
    await super.close().finally(() => this.#proxy?.signal("SIGKILL"));
  }

  /** Returns the status of each member that responds, highest term first. */
  async #views(): Promise<MemberView[]> {
    const views = await Promise.all(this.live.map((id) => this.view(id)));
    return views.flatMap((view) => view ?? []).sort((a, b) => b.term - a.term);
  }

  /** Returns the flags that name the files. */
  #writeCredentials(): string[] {
    const path = (name: string) => join(this.directory, name);
    const files = { ...HOSTS.host, secret: crypto.randomUUID() };
    for (const [name, text] of Object.entries(files)) {
      writeFileSync(path(name), text);
    }
    // On Deno, TLS needs the secret too.
    const tls = this.hasProxy ? [] : Object.keys(HOSTS.host);
    return [
      ...["--secret-file", path("secret")],
      ...tls.map((name) => `--tls-${name}=${path(name)}`),
    ];
  }
}
