/**
 * Attacks the Raft ports of a cluster under load, and checks that the cluster
 * continues.
 *
 * @module
 */
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { get, type IncomingMessage } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text as readText } from "node:stream/consumers";
import { withToken } from "../../../transports/websocket/token.ts";
import {
  CLIENT_FLAGS,
  RegisterClients,
} from "../../support/chaos/register_clients.ts";
import {
  KvCluster,
  type TransportName,
} from "../../support/e2e/examples/kv/cluster.ts";
import type { Command } from "../../support/e2e/process.ts";
import {
  HOSTILE_TERM,
  recordClientHello,
  type Sent,
  startElection,
  type Target,
  type TlsTarget,
} from "./attackers.ts";
import { type Attackers, crowd } from "./crowd.ts";
import { HOSTS } from "../../support/certificates.ts";
import { sleep } from "../../support/waiting.ts";

/** A member that is not a key-value server. */
export interface Witness {
  readonly address: string;
  /** Returns its metrics in the Prometheus format. */
  metrics(): Promise<string>;
  stop(): Promise<void>;
}

export interface HostileOptions {
  readonly program: Command;
  readonly transport: TransportName;
  /** Starts the third member, which is then the only target. Default: `program`. */
  readonly startWitness?:
    | ((id: number, secret: string) => Promise<Witness>)
    | undefined;
  readonly seed: number;
  /** True for mutual TLS between the members. */
  readonly hasTls: boolean;
  /** The minimum election timeout. Default: 1 s. */
  readonly electionMs?: number | undefined;
  /** Number of frames and handshakes with random damage. */
  readonly frames: number;
  /** Maximum number of hostile frames per second. */
  readonly rate: number;
  /** Number of connections that send nothing or only a part of a handshake. */
  readonly connections: number;
  /** Number of writes before the attack, to measure their latency. */
  readonly calmWrites: number;
  /** Default: they run in this thread, and can delay the clients. */
  readonly attackers?: Attackers | undefined;
  /** Called after each step. */
  readonly report: (line: string) => void;
}

export interface HostileReport {
  readonly violations: readonly string[];
  /**
   * Whether the same member has led all the time. On a busy host, the leader
   * can also change without an attack.
   */
  readonly hasKeptLeader: boolean;
  /** Numbers of hostile frames and handshakes that were sent. */
  readonly sent: Sent;
  /** Number of connections and frames that the members refused. */
  readonly refused: number;
  /** Number of messages that the members ignored. */
  readonly ignored: number;
  /** Number of operations of the clients. */
  readonly operations: number;
}

/**
 * Maximum growth of a member's memory, including stored data and uncollected
 * garbage.
 */
const MAX_GROWTH_BYTES = 256 << 20;
/** Small, so that the memory and the latencies show the effect of the attack. */
const MAX_VALUE_BYTES = 100;
const WITNESS_ID = 3;
const CLIENTS = 4;
const SAMPLE_MS = 250;

/** Starts a cluster, attacks it and checks it. Always removes the cluster. */
export async function runHostile(
  options: HostileOptions,
): Promise<HostileReport> {
  const directory = mkdtempSync(join(tmpdir(), "balsa-hostile-"));
  const secret = "the secret of a cluster under attack";
  const secretFile = join(directory, "secret");
  writeFileSync(secretFile, secret);
  const { electionMs = 1_000, hasTls, program, seed, transport } = options;
  const cluster = await KvCluster.create({
    programs: [program],
    size: options.startWitness === undefined ? 3 : 2,
    transport,
    hasTls,
    flags: [
      ...CLIENT_FLAGS,
      ...["--secret-file", secretFile],
      ...["--election-timeout", `${electionMs}ms`],
    ],
  });
  const clients = new RegisterClients(cluster, seed, MAX_VALUE_BYTES);
  let witness: Witness | undefined;
  try {
    witness = await options.startWitness?.(WITNESS_ID, secret);
    const tls = hasTls ? await attackerOfTls() : undefined;
    const scene = { cluster, clients, options, secret, tls, witness };
    await cluster.startAll();
    // Do not wait for the election timeout, which can be long.
    await startElection(targetOf(scene, 1, 2));
    await cluster.caughtUp();
    if (witness !== undefined) await addWitness(cluster, witness);
    clients.start(CLIENTS);
    return await play(scene);
  } catch (error) {
    const log = cluster.log.slice(-200).join("\n");
    options.report(`last output of the members:\n${log}`);
    throw error;
  } finally {
    await cluster.close().finally(async () => {
      await witness?.stop();
      await clients.stop();
      rmSync(directory, { recursive: true, force: true });
    });
  }
}

interface Scene {
  readonly cluster: KvCluster;
  readonly clients: RegisterClients;
  readonly options: HostileOptions;
  readonly secret: string;
  readonly tls: TlsTarget | undefined;
  readonly witness: Witness | undefined;
}

async function addWitness(
  cluster: KvCluster,
  { address }: Witness,
): Promise<void> {
  const response = await fetch(`${cluster.url(1)}/members`, {
    method: "POST",
    body: JSON.stringify({
      add: [{ id: WITNESS_ID, address, role: "witness" }],
    }),
  });
  const text = await response.text();
  if (!response.ok) throw new Error(`Cannot add the witness: ${text}`);
}

/** Returns an attacker with a certificate that the members accept. */
async function attackerOfTls(): Promise<TlsTarget> {
  const credentials = HOSTS.host;
  return { credentials, clientHello: await recordClientHello(credentials) };
}

async function play(scene: Scene): Promise<HostileReport> {
  const { cluster, clients, options } = scene;
  const { attackers = crowd, report } = options;
  const { latenciesMs } = clients;
  while (latenciesMs.length < options.calmWrites) await sleep(SAMPLE_MS);
  const term = await cluster.term();
  const calm = describeLatencies(latenciesMs.splice(0));
  const watch = new Watch(scene);
  await watch.start();

  const startMs = performance.now();
  const { frames, rate, seed } = options;
  const targets = await targetsOf(scene);
  const sent = await attackers.sendFrames(targets, { frames, rate, seed });
  const seconds = (performance.now() - startMs) / 1_000;
  report(
    `sent ${sent.damaged} damaged frames and handshakes, and ${
      sent.total - sent.damaged
    } others, in ${seconds.toFixed(0)} s`,
  );
  await attackers.openConnections(await targetsOf(scene), options.connections);
  report(`opened ${options.connections} useless connections`);
  if (options.transport === "websocket") {
    // workerd cannot drop an open socket, so only the token protects it. The
    // servers must also withstand attackers who have found the token in a log.
    const urls = targets.flatMap(({ address, secret }) =>
      scene.witness === undefined
        ? [address, withToken(address, secret)]
        : [address]
    );
    const count = await attackers.breakWebSockets(urls, seed);
    report(`abused the WebSocket protocol on ${count} connections`);
  }

  const { refused, ignored, lines, growthBytes } = await watch.stop();
  for (const line of lines) report(line);
  const attacked = describeLatencies(latenciesMs.splice(0));
  report(`writes before the attack: ${calm.text}`);
  report(`writes during the attack: ${attacked.text}`);
  report(
    `ratio of the 99th percentiles: ${(attacked.p99 / calm.p99).toFixed(2)}`,
  );
  const lastTerm = await cluster.term();
  await cluster.caughtUp();
  const violations = [...await clients.verify()];
  if (scene.witness !== undefined) {
    // Without the follower, every write needs the witness.
    const leader = await cluster.leader();
    await cluster.kill(cluster.ids.filter((id) => id !== leader));
    const ms = await clients.untilServed([leader], { limitMs: 30_000 });
    if (ms === undefined) violations.push("the witness acknowledges no writes");
  }
  if (growthBytes > MAX_GROWTH_BYTES) {
    violations.push(`the memory of a member grew by ${growthBytes} bytes`);
  }
  if (lastTerm >= HOSTILE_TERM) {
    violations.push(`the cluster has adopted the term ${lastTerm}`);
  }
  return {
    violations,
    hasKeptLeader: lastTerm === term,
    sent,
    refused,
    ignored,
    operations: clients.history.counts.operations,
  };
}

/** Returns the witness, or else the leader and a follower. */
async function targetsOf(scene: Scene): Promise<Target[]> {
  const { cluster } = scene;
  const leader = await cluster.leader();
  const follower = cluster.ids.find((id) => id !== leader) ?? 0;
  if (scene.witness !== undefined) {
    return [{
      ...targetOf(scene, follower, leader),
      address: scene.witness.address,
    }];
  }
  return [
    targetOf(scene, leader, follower),
    targetOf(scene, follower, leader),
  ];
}

function targetOf(
  { cluster, options, secret, tls }: Scene,
  id: number,
  other: number,
): Target {
  return {
    transport: options.transport,
    address: cluster.raftAddress(id),
    member: cluster.raftAddress(other),
    deployment: "kv",
    secret,
    tls,
  };
}

/** Counters of a member. */
interface Sample {
  readonly bytes: number;
  readonly refused: number;
  readonly ignored: number;
}

/** Watches the memory and the counters of all members. */
class Watch {
  readonly #scene: Scene;
  readonly #first = new Map<number, Sample>();
  readonly #peakBytes = new Map<number, number>();
  #isStopped = false;
  #running: Promise<void> = Promise.resolve();

  constructor(scene: Scene) {
    this.#scene = scene;
  }

  async start(): Promise<void> {
    for (const id of [1, 2, 3]) {
      this.#first.set(id, await this.#sample(id));
    }
    this.#running = this.#watch();
    // If a member has ended, `stop` reports it.
    this.#running.catch(() => {});
  }

  /** Returns the changes since the start. */
  async stop(): Promise<{
    readonly refused: number;
    readonly ignored: number;
    readonly growthBytes: number;
    readonly lines: readonly string[];
  }> {
    this.#isStopped = true;
    await this.#running;
    const total = { refused: 0, ignored: 0, growthBytes: 0 };
    const lines: string[] = [];
    for (const [id, first] of this.#first) {
      const last = await this.#sample(id);
      const peak = this.#peakBytes.get(id) ?? 0;
      total.refused += last.refused - first.refused;
      total.ignored += last.ignored - first.ignored;
      total.growthBytes = Math.max(total.growthBytes, peak - first.bytes);
      const sizes = [first.bytes, peak, last.bytes].map(mebibytes);
      lines.push(
        `member ${id}: memory ${sizes[0]} before, ${sizes[1]} at most, ${
          sizes[2]
        } after; refused ${last.refused - first.refused}, ignored ${
          last.ignored - first.ignored
        }`,
      );
    }
    return { ...total, lines };
  }

  async #watch(): Promise<void> {
    while (!this.#isStopped) {
      for (const id of this.#first.keys()) await this.#sample(id);
      await sleep(SAMPLE_MS);
    }
  }

  async #sample(id: number): Promise<Sample> {
    const { cluster, witness } = this.#scene;
    const text = witness !== undefined && id === WITNESS_ID
      ? await witness.metrics()
      : await readOnNewConnection(`${cluster.url(id)}/metrics`);
    /** Returns the sum of all series whose lines begin with `start`. */
    const read = (start: string) =>
      text.split("\n").filter((line) => line.startsWith(start))
        .reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
    const bytes = read("process_resident_memory_bytes ");
    this.#peakBytes.set(id, Math.max(bytes, this.#peakBytes.get(id) ?? 0));
    return {
      bytes,
      refused: read('balsa_raft_refused_total{what="connection"'),
      ignored: read('balsa_raft_refused_total{what="message"'),
    };
  }
}

/**
 * The attackers can block this thread past the server's keep-alive timeout, and
 * `fetch` would then reuse a stale connection.
 */
async function readOnNewConnection(url: string): Promise<string> {
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    get(url, { agent: false }, resolve).on("error", reject);
  });
  return await readText(response);
}

function mebibytes(bytes: number): string {
  return `${(bytes / (1 << 20)).toFixed(0)} MiB`;
}

function describeLatencies(
  all: readonly number[],
): { readonly p99: number; readonly text: string } {
  const sorted = all.toSorted((a, b) => a - b);
  const at = (part: number) => sorted[Math.floor(part * sorted.length)] ?? NaN;
  const [p50, p99] = [at(0.5), at(0.99)];
  return {
    p99,
    text: `${all.length} writes, median ${p50.toFixed(1)} ms, 99th percentile ${
      p99.toFixed(1)
    } ms`,
  };
}
