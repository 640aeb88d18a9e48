/** Starts three processes of the key-value server that serve etcd clients. */
import { TestClient } from "../../examples/kv/etcd/client.ts";
import { freePorts } from "../../support/ports.ts";
import { until } from "../../support/waiting.ts";
import { ServerProcess } from "../kv/server_process.ts";

/** The id, the Raft address and the ports of a member. */
export interface Member {
  readonly id: number;
  readonly address: string;
  readonly http: number;
  readonly etcd: number;
}

/** A member with its process, and with a client that is connected to it. */
export interface Running extends Member {
  readonly server: ServerProcess;
  readonly client: TestClient;
}

/** Chooses free ports for three members. */
export function newMembers(): Promise<Member[]> {
  return Promise.all([1, 2, 3].map(async (id) => {
    const [raft = 0, http = 0, etcd = 0] = await freePorts(3);
    return { id, address: `127.0.0.1:${raft}`, http, etcd };
  }));
}

/** Starts the members with their data below `data`, and kills them after `work`. */
export async function withProcesses<T>(
  members: readonly Member[],
  { data, flags = [] }: { data: string; flags?: readonly string[] },
  work: (running: readonly Running[]) => Promise<T>,
): Promise<T> {
  const started = members.map((member) => {
    const { etcd, http, id } = member;
    const server = new ServerProcess([
      ...["serve", `--id=${id}`, `--data=${data}/${id}`, "--timeout=60s"],
      `--members=${members.map((it) => `${it.id}=${it.address}`)}`,
      ...[`--http=127.0.0.1:${http}`, `--etcd=127.0.0.1:${etcd}`, ...flags],
    ]);
    return { ...member, server };
  });
  const running: Running[] = [];
  try {
    for (const member of started) {
      await member.server.line(/^ready/);
      running.push({ ...member, client: await connect(member.etcd) });
    }
    return await work(running);
  } finally {
    for (const { client } of running) client.close();
    await Promise.all(started.map(({ server }) => server.signal("SIGKILL")));
  }
}

/** Waits until a server of etcd's API is healthy, and connects to it. */
export async function connect(port: number): Promise<TestClient> {
  await until(() =>
    fetch(`http://127.0.0.1:${port}/health`)
      .then(async (it) => (await it.text()).includes("true"), () => false), {
    everyMs: 50,
  });
  return new TestClient(port);
}
