/**
 * Starts the servers to compare.
 *
 * @module
 */
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import * as z from "zod";
import { Child, type Runtime } from "./processes.ts";
import { freePorts } from "../tests/support/ports.ts";
import { sleep } from "../tests/support/waiting.ts";

/** The protocols: `/kv/{key}` of the key-value server, and the API of etcd. */
export type Api = "kv" | "grpc";

/** A server under load. */
export interface Subject {
  /** For each supported protocol, the ports of all members. */
  readonly ports: Readonly<Partial<Record<Api, readonly number[]>>>;
  /** Ids of the processes of all members. */
  readonly pids: readonly number[];
  leader(): Promise<Leader>;
  stop(): Promise<void>;
}

/** The current leader of a server. */
export interface Leader {
  /** Position in the lists of ports and processes. */
  readonly position: number;
  /** Increases with each election. */
  readonly term: number;
}

/** Starts a server that stores its data in `directory`. */
export type StartSubject = (directory: string) => Promise<Subject>;

async function stopAll(children: readonly Child[]): Promise<void> {
  // A leader would wait for seconds to hand over to members that also stop.
  await Promise.all(children.map((child) => child.stop("SIGKILL")));
}

const IDS = [1, 2, 3];

/** Starts three members of the key-value server. */
export async function startKvServer(
  runtime: Runtime,
  directory: string,
  { hasSecret }: { hasSecret?: boolean } = {},
): Promise<Subject> {
  const [http, etcd, raft] = await memberPorts();
  const members = IDS.map((id, at) => `${id}=127.0.0.1:${raft[at]}`).join(",");
  const flags = ["--insecure"];
  if (hasSecret) {
    const secret = join(await makeDirectory(directory, "."), "secret");
    await writeFile(secret, crypto.randomUUID());
    flags.push("--secret-file", secret);
  }
  const children = await Promise.all(IDS.map(async (id, at) => {
    const data = await makeDirectory(directory, `member-${id}`);
    return new Child(`member ${id} on ${runtime.name}`, [
      ...runtime.programs.kv,
      "serve",
      ...["--id", `${id}`],
      ...["--http", `127.0.0.1:${http[at]}`],
      ...["--etcd", `127.0.0.1:${etcd[at]}`],
      ...["--data", data],
      ...["--members", members],
      ...flags,
    ]);
  }));
  for (const child of children) await child.line("ready");
  return await clusterSubject({ kv: http, grpc: etcd }, etcd, children);
}

/** Starts three members of etcd with its default settings. */
export async function startEtcd(directory: string): Promise<Subject> {
  const [clients, peers] = await memberPorts();
  const url = (port: number | undefined) => `http://127.0.0.1:${port}`;
  const members = IDS.map((id, at) => `${id}=${url(peers[at])}`).join(",");
  const children = IDS.map((id, at) =>
    new Child(`etcd ${id}`, [
      "etcd",
      ...["--name", `${id}`],
      ...["--data-dir", join(directory, `member-${id}`)],
      ...["--listen-client-urls", url(clients[at])],
      ...["--advertise-client-urls", url(clients[at])],
      ...["--listen-peer-urls", url(peers[at])],
      ...["--initial-advertise-peer-urls", url(peers[at])],
      ...["--initial-cluster", members],
      ...["--quota-backend-bytes", `${8 * 2 ** 30}`],
      ...["--logger", "zap", "--log-level", "error"],
    ])
  );
  return await clusterSubject(
    { grpc: clients },
    clients,
    children,
  );
}

/** Waits until the members have a leader. */
async function clusterSubject(
  ports: Subject["ports"],
  gateways: readonly number[],
  children: readonly Child[],
): Promise<Subject> {
  const leader = () => leaderOf(gateways);
  await leader();
  return {
    ports,
    pids: children.map((child) => child.pid),
    leader,
    stop: () => stopAll(children),
  };
}

async function makeDirectory(parent: string, name: string): Promise<string> {
  const directory = join(parent, name);
  await mkdir(directory, { recursive: true });
  return directory;
}

const ELECTION_WAIT_MS = 20_000;
const RETRY_MS = 50;
const status = z.object({
  header: z.object({
    member_id: z.string(),
    raft_term: z.string().transform(Number),
  }),
  leader: z.string().optional(),
});

/** Waits for a leader. Both servers have the JSON gateway of etcd. */
async function leaderOf(gateways: readonly number[]): Promise<Leader> {
  const end = performance.now() + ELECTION_WAIT_MS;
  while (performance.now() < end) {
    const terms = await Promise.all(gateways.map(leaderTerm));
    const term = Math.max(...terms);
    if (term > 0) return { position: terms.indexOf(term), term };
    await sleep(RETRY_MS);
  }
  throw new Error(`Cannot measure: no leader within ${ELECTION_WAIT_MS} ms`);
}

/** Returns the term of a leader, or 0 for another member. */
async function leaderTerm(port: number): Promise<number> {
  const url = `http://127.0.0.1:${port}/v3/maintenance/status`;
  try {
    const response = await fetch(url, { method: "POST", body: "{}" });
    const { header, leader } = status.parse(await response.json());
    return header.member_id === leader ? header.raft_term : 0;
  } catch {
    // The member is still starting, or has stopped.
    return 0;
  }
}

/** Returns three lists with a free port for each member. */
async function memberPorts(): Promise<[number[], number[], number[]]> {
  const ports = await freePorts(3 * IDS.length);
  return [ports.slice(0, 3), ports.slice(3, 6), ports.slice(6)];
}
