/**
 * The store of Kubernetes: three members of Balsa or of etcd. Both use mutual
 * TLS for clients and between the members, and send a progress notification
 * each second.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import * as z from "zod";
import { CA, HOSTS } from "../../support/certificates.ts";
import { freePorts } from "../../support/ports.ts";
import { until } from "../../support/waiting.ts";
import { ProcessCluster } from "../chaos/cluster.ts";
import type { Program } from "../chaos/program.ts";
import { Daemon } from "./daemon.ts";

/**
 * kubeadm sets 5 s, and the API server compacts every 5 minutes. A run is short,
 * so it shortens both.
 */
const PROGRESS_MS = 1_000;
/** The value that kubeadm gives etcd. */
const SNAPSHOT_ENTRIES = 10_000;

const statusSchema = z.object({
  header: z.object({ member_id: z.string() }),
  leader: z.string().optional(),
});
const rangeSchema = z.object({
  kvs: z.array(z.object({ key: z.string(), mod_revision: z.coerce.number() }))
    .default([]),
});

/** What the members have cost together, including the killed processes. */
export interface Usage {
  readonly processorMs: number;
  /** The part of `processorMs` that processes used until they were healthy. */
  readonly startMs: number;
  /** The sum of the highest resident memory of each member. */
  readonly peakBytes: number;
}

/** Returns an HTTP client that trusts the tests' authority. */
export function clientWith(
  credentials?: { readonly cert: string; readonly key: string },
): Deno.HttpClient {
  return Deno.createHttpClient({ caCerts: [CA], ...credentials });
}

/** Three members, of which one at a time can be killed. */
export class Store {
  /** The files of `HOSTS.host`, which servers and clients use. */
  readonly files: Readonly<Record<"ca" | "cert" | "key", string>>;
  readonly #cluster: ProcessCluster;
  readonly #program: Program | "etcd";
  readonly #ports: readonly number[];
  readonly #logs: string;
  readonly #client = clientWith(HOSTS.host);
  readonly #members = new Map<number, Daemon>();
  readonly #peaks = new Map<number, number>();
  #killedMs = 0;
  #startMs = 0;

  private constructor(
    program: Program | "etcd",
    ports: readonly number[],
    logs: string,
  ) {
    // The cluster only provides directories, addresses and flags.
    this.#cluster = new ProcessCluster(
      { size: 3, program: [], transport: "tcp", hasTls: true },
      ports,
    );
    const { directory } = this.#cluster;
    process.once("exit", () => {
      rmSync(directory, { recursive: true, maxRetries: 3 });
    });
    const file = (name: string) => join(directory, name);
    this.files = { ca: file("ca"), cert: file("cert"), key: file("key") };
    this.#program = program;
    this.#ports = ports.slice(6);
    this.#logs = logs;
  }

  /** Does not start the members. They write their output to `logs`. */
  static async create(program: Program | "etcd", logs: string): Promise<Store> {
    return new Store(program, await freePorts(9), logs);
  }

  get ids(): readonly number[] {
    return this.#cluster.ids;
  }

  /** The URLs for etcd clients. */
  get urls(): string[] {
    return this.ids.map((id) => this.#url(id));
  }

  get usage(): Usage {
    let processorMs = this.#killedMs;
    let peakBytes = 0;
    for (const [id, member] of this.#members) {
      processorMs += member.processorMs;
      peakBytes += this.#peakOf(id);
    }
    return { processorMs, startMs: this.#startMs, peakBytes };
  }

  /** Resolves when the member is healthy. */
  async start(id: number): Promise<void> {
    const member = new Daemon(
      this.#program === "etcd"
        ? this.#etcdCommand(id)
        : this.#balsaCommand(id, this.#program),
      join(this.#logs, `member-${id}.log`),
    );
    this.#members.set(id, member);
    await member.ready(() =>
      fetch(`${this.#url(id)}/health`, { client: this.#client })
    );
    this.#startMs += member.processorMs;
  }

  async kill(id: number): Promise<void> {
    const member = this.#members.get(id);
    this.#killedMs += member?.processorMs ?? 0;
    this.#peaks.set(id, this.#peakOf(id));
    this.#members.delete(id);
    await member?.kill();
  }

  /** Waits until a running member is the leader, and returns its id. */
  async leader(): Promise<number> {
    return await until(async () => {
      for (const id of this.#members.keys()) {
        const response = await this.#post(id, "maintenance/status", {});
        const { header, leader } = statusSchema.parse(await response.json());
        if (header.member_id === leader) return id;
      }
    }, { what: "find a leader", everyMs: 500 });
  }

  /**
   * Returns the keys below a folder without the folder, and the revisions of
   * their last writes. Unlike the API server, a member has no cache.
   */
  async revisions(id: number, folder: string): Promise<Map<string, number>> {
    const response = await this.#post(id, "kv/range", {
      key: btoa(`${folder}/`),
      "range_end": btoa(`${folder}0`),
      "keys_only": true,
    });
    const { kvs } = rangeSchema.parse(await response.json());
    return new Map(
      kvs.map((kv) => [atob(kv.key).slice(folder.length + 1), kv.mod_revision]),
    );
  }

  /** Returns true if a member no longer has this revision. */
  async hasCompacted(id: number, revision: number): Promise<boolean> {
    const request = { key: btoa("/"), revision };
    const response = await this.#post(id, "kv/range", request);
    return (await response.text()).includes("has been compacted");
  }

  /**
   * Tries to read a key on each port for clients of each member. Returns the
   * values, with an empty one for each attempt that fails.
   */
  async readEverywhere(
    key: string,
    client: Deno.HttpClient,
  ): Promise<string[]> {
    const attempts = this.ids.map(async (id) => {
      const request = { key: btoa(key) };
      const response = await this.#post(id, "kv/range", request, client);
      const value = /"value":"(.*?)"/.exec(await response.text())?.[1];
      return Buffer.from(value ?? "", "base64").toString();
    });
    if (this.#program !== "etcd") {
      attempts.push(...this.ids.map(async (id) => {
        const base = this.#cluster.url(id).replace("http", "https");
        const url = `${base}/kv/${encodeURIComponent(key)}`;
        return await (await fetch(url, { client })).text();
      }));
    }
    return await Promise.all(attempts.map((read) => read.catch(() => "")));
  }

  #peakOf(id: number): number {
    const now = this.#members.get(id)?.peakBytes ?? 0;
    return Math.max(this.#peaks.get(id) ?? 0, now);
  }

  #url(id: number): string {
    return `https://127.0.0.1:${this.#ports[id - 1]}`;
  }

  #post(
    id: number,
    method: string,
    request: object,
    client = this.#client,
  ): Promise<Response> {
    const init = { method: "POST", body: JSON.stringify(request), client };
    return fetch(`${this.#url(id)}/v3/${method}`, init);
  }

  #balsaCommand(id: number, { executable, args }: Program): string[] {
    const { ca, cert, key } = this.files;
    return [
      executable,
      ...args,
      ...this.#cluster.serveArguments(id),
      `--etcd=${new URL(this.#url(id)).host}`,
      `--http-tls-cert=${cert}`,
      `--http-tls-key=${key}`,
      `--client-ca=${ca}`,
      `--etcd-progress-ms=${PROGRESS_MS}`,
      "--history=manual",
      `--snapshot-entries=${SNAPSHOT_ENTRIES}`,
    ];
  }

  #etcdCommand(id: number): string[] {
    const { ca, cert, key } = this.files;
    const peer = (id: number) => `https://${this.#cluster.raftAddress(id)}`;
    return [
      "etcd",
      `--name=${id}`,
      `--data-dir=${this.#cluster.memberDirectory(id)}`,
      `--listen-client-urls=${this.#url(id)}`,
      `--advertise-client-urls=${this.#url(id)}`,
      `--listen-peer-urls=${peer(id)}`,
      `--initial-advertise-peer-urls=${peer(id)}`,
      `--initial-cluster=${this.ids.map((id) => `${id}=${peer(id)}`)}`,
      ...["", "peer-"].flatMap((side) => [
        `--${side}cert-file=${cert}`,
        `--${side}key-file=${key}`,
        `--${side}trusted-ca-file=${ca}`,
        `--${side}client-cert-auth`,
      ]),
      `--experimental-watch-progress-notify-interval=${PROGRESS_MS}ms`,
      `--snapshot-count=${SNAPSHOT_ENTRIES}`,
    ];
  }
}
