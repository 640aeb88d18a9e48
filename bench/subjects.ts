/**
 * Starts the servers to compare.
 *
 * @module
 */
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import * as z from "zod";
import type { DelayingRelays } from "./delaying_relay.ts";
import { Child, type Runtime } from "./processes.ts";
import { freePorts } from "../tests/support/ports.ts";
import { sleep } from "../tests/support/waiting.ts";

/** The protocols: `/kv/{key}` of the key-value example, and the API of etcd. */
export type Api = "kv" | "grpc";

/** A server under load. */
export interface Subject {
  readonly api: Api;
  /** The client ports of all members. */
  readonly ports: readonly number[];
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

/** Settings of the key-value example that differ from its defaults. */
export interface ExampleOptions {
  readonly storage?: "wal" | "sqlite" | "deno-kv";
  readonly transport?: "tcp" | "http" | "websocket";
}

/** Starts three members of the key-value example. */
export async function startExample(
  runtime: Runtime,
  directory: string,
  { storage = "wal", transport = "tcp" }: ExampleOptions = {},
): Promise<Subject> {
  const ports = await freePorts(IDS.length);
  const flags = ["--storage", storage, "--transport", transport];
  const children = await startMembers(
    runtime,
    "kv",
    directory,
    (at) => ["--http", `127.0.0.1:${ports[at]}`, ...flags],
    transport === "websocket" ? "ws://" : "",
  );
  return await clusterSubject("kv", ports, children);
}

/** Starts three members of Balsa's etcd server. */
export async function startBalsaEtcd(
  runtime: Runtime,
  directory: string,
): Promise<Subject> {
  const ports = await freePorts(IDS.length);
  const children = await startMembers(runtime, "etcd", directory, (at) => [
    ...["--http", "127.0.0.1:0"],
    ...["--etcd", `127.0.0.1:${ports[at]}`],
  ]);
  return await clusterSubject("grpc", ports, children);
}

/** Starts one of Balsa's servers three times, and waits until all are ready. */
async function startMembers(
  runtime: Runtime,
  program: "kv" | "etcd",
  directory: string,
  flagsAt: (position: number) => string[],
  scheme = "",
): Promise<Child[]> {
  const raft = (await freePorts(IDS.length))
    .map((port) => `${scheme}127.0.0.1:${port}`);
  const members = IDS.map((id, at) => `${id}=${raft[at]}`).join(",");
  const children = await Promise.all(IDS.map(async (id, at) => {
    const data = join(directory, `member-${id}`);
    await mkdir(data, { recursive: true });
    return new Child(`member ${id} on ${runtime.name}`, [
      ...runtime.programs[program],
      "serve",
      ...["--id", `${id}`, `--raft=${raft[at]}`],
      ...["--data", data],
      ...["--members", members],
      "--insecure", // The peers do not encrypt either.
      ...flagsAt(at),
    ]);
  }));
  for (const child of children) await child.line("ready");
  return children;
}

/**
 * Starts three members of etcd with its default settings.
 *
 * @param relays Carry the traffic between the members.
 */
export async function startEtcd(
  directory: string,
  relays?: DelayingRelays,
): Promise<Subject> {
  const clients = await freePorts(IDS.length);
  const peers = await freePorts(IDS.length);
  const advertised = await relays?.open(peers) ?? peers;
  const url = (port: number | undefined) => `http://127.0.0.1:${port}`;
  const members = IDS.map((id, at) => `${id}=${url(advertised[at])}`).join(",");
  const children = IDS.map((id, at) =>
    new Child(`etcd ${id}`, [
      "etcd",
      ...["--name", `${id}`],
      ...["--data-dir", join(directory, `member-${id}`)],
      ...["--listen-client-urls", url(clients[at])],
      ...["--advertise-client-urls", url(clients[at])],
      ...["--listen-peer-urls", url(peers[at])],
      ...["--initial-advertise-peer-urls", url(advertised[at])],
      ...["--initial-cluster", members],
      ...["--quota-backend-bytes", `${8 * 2 ** 30}`],
      ...["--logger", "zap", "--log-level", "error"],
    ])
  );
  return await clusterSubject("grpc", clients, children);
}

/** Waits until the members have a leader. */
async function clusterSubject(
  api: Api,
  ports: readonly number[],
  children: readonly Child[],
): Promise<Subject> {
  const leader = () => leaderOf(api, ports);
  await leader();
  return {
    api,
    ports,
    pids: children.map((child) => child.pid),
    leader,
    stop: () => stopAll(children),
  };
}

const ELECTION_WAIT_MS = 20_000;
const RETRY_MS = 50;
const exampleStatus = z.object({ role: z.string(), term: z.number() });
const etcdStatus = z.object({
  header: z.object({
    member_id: z.string(),
    raft_term: z.string().transform(Number),
  }),
  leader: z.string().optional(),
});

/** Waits for a leader. */
async function leaderOf(api: Api, ports: readonly number[]): Promise<Leader> {
  const end = performance.now() + ELECTION_WAIT_MS;
  while (performance.now() < end) {
    const terms = await Promise.all(ports.map((port) => leaderTerm(api, port)));
    const term = Math.max(...terms);
    if (term > 0) return { position: terms.indexOf(term), term };
    await sleep(RETRY_MS);
  }
  throw new Error(`Cannot measure: no leader within ${ELECTION_WAIT_MS} ms`);
}

/** Returns the term of a leader, or 0 for another member. */
async function leaderTerm(api: Api, port: number): Promise<number> {
  const read = async (path: string, request?: RequestInit) =>
    await (await fetch(`http://127.0.0.1:${port}${path}`, request)).json();
  try {
    if (api === "kv") {
      const { role, term } = exampleStatus.parse(await read("/status"));
      return role === "leader" ? term : 0;
    }
    const { header, leader } = etcdStatus.parse(
      await read("/v3/maintenance/status", { method: "POST", body: "{}" }),
    );
    return header.member_id === leader ? header.raft_term : 0;
  } catch {
    // The member is still starting, or has stopped.
    return 0;
  }
}
