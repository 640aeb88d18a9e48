/** Starts members in this process that serve etcd clients, for tests. */
import { assert } from "@std/assert";
import { MAX_ENTRY_BYTES } from "../../../etcd/limits.ts";
import { EtcdServer, type EtcdServerOptions } from "../../../etcd/server.ts";
import { RaftHost } from "@balsa/raft";
import { KvMachine, type KvOptions } from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import type { KvGroup } from "../../../etcd/store.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { TestClient } from "./client.ts";
import { GUARDED_BOOTSTRAP } from "../../../../../src/host/initial_members.ts";

/** A member with a client that is connected to it. */
export interface EtcdMember {
  readonly client: TestClient;
  readonly group: KvGroup;
  readonly host: RaftHost;
  readonly machine: KvMachine;
  readonly network: MemoryNetwork;
  readonly server: EtcdServer;
}

/** Starts a host without groups. */
export function startHost(
  network: MemoryNetwork,
  address: string,
): Promise<RaftHost> {
  return RaftHost.start({
    limits: { maxStateBytes: 1 << 30 },
    log: false,
    deployment: "etcd-test",
    address,
    storage: new MemoryStorage(),
    transport: network.transport(),
  });
}

/** Starts a cluster, and stops it after `work`. */
export async function withMembers(
  size: number,
  work: (...members: readonly EtcdMember[]) => Promise<void>,
  options:
    & Partial<EtcdServerOptions>
    & Pick<KvOptions, "history">
    & { readonly maxStateBytes?: number } = {},
): Promise<void> {
  const network = new MemoryNetwork();
  const addresses = Array.from({ length: size }, (_, at) => ({
    id: at + 1,
    address: `member:${at + 1}`,
  }));
  const members = await Promise.all(addresses.map(async ({ address, id }) => {
    const host = await startHost(network, address);
    const { history, maxStateBytes = 1 << 30 } = options;
    const machine = new KvMachine({ history });
    const group = await host.startGroup({
      group: 1,
      id,
      members: addresses,
      // Lets a test grow a group of one without a restart.
      ...GUARDED_BOOTSTRAP,
      machine,
      limits: { maxEntryBytes: MAX_ENTRY_BYTES, maxStateBytes },
    });
    const server = await EtcdServer.listen({
      group,
      machine,
      host: "127.0.0.1",
      port: 0,
      ...options,
    });
    // Before this, the server closes all connections.
    await group.ready;
    const client = new TestClient(server.port);
    return { client, group, host, machine, network, server };
  }));
  try {
    await work(...members);
  } finally {
    for (const { client } of members) client.close();
    await Promise.all(members.map(({ server }) => server.close()));
    await Promise.all(members.map(({ host }) => host.stop()));
  }
}

/** Returns a test that starts one member. */
export function onOneMember(
  work: (member: EtcdMember) => Promise<void>,
  options?: Parameters<typeof withMembers>[2],
): () => Promise<void> {
  return () =>
    withMembers(1, async (member) => {
      assert(member !== undefined);
      await work(member);
    }, options);
}

/** Isolates every member, and returns one that has noticed. */
export async function cutOff(
  members: readonly EtcdMember[],
): Promise<EtcdMember> {
  const [member] = members;
  assert(member !== undefined);
  member.network.partition(...members.map(({ host }) => [host.address]));
  await until(() => member.group.status().leader === null);
  return member;
}
