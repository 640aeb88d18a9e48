/**
 * The store of Kubernetes: three members of Balsa or of etcd. Both use mutual
 * TLS for clients and between the members, and send a progress notification
 * each second.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import * as z from "zod";
import { CA, HOSTS } from "../../../../../tests/support/certificates.ts";
import { processorMs } from "../../../../../tests/support/processes.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { EtcdCluster } from "../../support/e2e/cluster.ts";
import type {
  Command,
  ProcessOptions,
  TestProcess,
} from "../../../../../tests/support/e2e/process.ts";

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

/** Total resource usage of the members, including killed processes. */
export interface Usage {
  readonly processorMs: number;
  /** The part of `processorMs` that processes used until they were healthy. */
  readonly startMs: number;
  /** The sum of the members' peak resident memory. */
  readonly peakBytes: number;
}

/** Returns an HTTP client that trusts the test CA. */
export function clientWith(
  credentials?: { readonly cert: string; readonly key: string },
): Deno.HttpClient {
  return Deno.createHttpClient({ caCerts: [CA], ...credentials });
}

/** Returns options that append the output of a process to a file. */
export function loggingTo(file: string): ProcessOptions {
  return { env: { LOG: file }, script: `exec "$@" >>"$LOG" 2>&1` };
}

/** Waits for a successful response. Rejects if the server exits first. */
export async function untilHealthy(
  server: TestProcess,
  probe: () => Promise<Response>,
  log: string,
): Promise<void> {
  await until(async () => {
    if (!server.isRunning) throw new Error(`Cannot start: see ${log}`);
    const response = await probe().catch(() => undefined);
    await response?.arrayBuffer();
    return response?.ok;
  }, { what: `start (see ${log})`, limitMs: 180_000, everyMs: 100 });
}

/** Three members, of which one at a time can be killed. */
export class Store {
  /** The files of `HOSTS.host`, which servers and clients use. */
  readonly files: Readonly<Record<"ca" | "cert" | "key", string>>;
  readonly #cluster: EtcdCluster;
  readonly #isEtcd: boolean;
  readonly #logs: string;
  readonly #client = clientWith(HOSTS.host);
  readonly #peaks = new Map<number, number>();
  #killedMs = 0;
  #startMs = 0;

  private constructor(cluster: EtcdCluster, isEtcd: boolean, logs: string) {
    const file = (name: string) => join(cluster.directory, name);
    this.files = { ca: file("ca"), cert: file("cert"), key: file("key") };
    this.#cluster = cluster;
    this.#isEtcd = isEtcd;
    this.#logs = logs;
  }

  /** Does not start the members. They write their output to `logs`. */
  static async create(program: Command | "etcd", logs: string): Promise<Store> {
    const programs = [[program].flat()];
    const options = { programs, hasTls: true };
    return new Store(
      await EtcdCluster.create(options),
      program === "etcd",
      logs,
    );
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
    for (const id of this.#cluster.live) {
      processorMs += this.#processorMs(id);
      peakBytes += this.#peakOf(id);
    }
    return { processorMs, startMs: this.#startMs, peakBytes };
  }

  /** Resolves when the member is healthy. */
  async start(id: number): Promise<void> {
    const args = this.#isEtcd ? this.#etcdFlags(id) : this.#balsaFlags(id);
    const log = join(this.#logs, `member-${id}.log`);
    await untilHealthy(
      this.#cluster.launch(id, args, loggingTo(log)),
      () => fetch(`${this.#url(id)}/health`, { client: this.#client }),
      log,
    );
    this.#startMs += this.#processorMs(id);
  }

  async kill(id: number): Promise<void> {
    this.#killedMs += this.#processorMs(id);
    this.#peaks.set(id, this.#peakOf(id));
    await this.#cluster.kill([id]);
  }

  /** Waits until a running member is the leader, and returns its id. */
  async leader(): Promise<number> {
    return await until(async () => {
      for (const id of this.#cluster.live) {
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
   * Tries to read a key on each member. Returns the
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
    return await Promise.all(attempts.map((read) => read.catch(() => "")));
  }

  #processorMs(id: number): number {
    return processorMs([this.#cluster.process(id).pid]) ?? NaN;
  }

  #peakOf(id: number): number {
    const { pid } = this.#cluster.process(id);
    const status = readFileSync(`/proc/${pid}/status`, "utf8");
    const now = Number(/^VmHWM:\s*(\d+) kB/m.exec(status)?.[1]) * 1024;
    return Math.max(this.#peaks.get(id) ?? 0, now);
  }

  #url(id: number): string {
    return `https://${this.#cluster.address(id, "etcd")}`;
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

  #balsaFlags(id: number): string[] {
    const { ca, cert, key } = this.files;
    return [
      ...this.#cluster.serveArguments(id),
      `--http-tls-cert=${cert}`,
      `--http-tls-key=${key}`,
      `--client-ca=${ca}`,
      `--etcd-progress-ms=${PROGRESS_MS}`,
      "--history=manual",
      `--snapshot-entries=${SNAPSHOT_ENTRIES}`,
    ];
  }

  #etcdFlags(id: number): string[] {
    const { ca, cert, key } = this.files;
    const peer = (id: number) => `https://${this.#cluster.raftAddress(id)}`;
    return [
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
