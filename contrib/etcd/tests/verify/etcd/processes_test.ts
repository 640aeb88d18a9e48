/** Tests what etcd clients see when the processes of a cluster end and start. */
import { assertEquals } from "@std/assert";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { restore } from "@balsa/raft/recovery";
import { EtcdCluster } from "../../support/e2e/cluster.ts";
import { put, range, watch } from "../../support/etcd/client.ts";
import { connect } from "./connect.ts";

const HAS_LEADER = { hasleader: "true" };
const key = Uint8Array.of(97);

describe("the processes of a cluster for etcd clients", () => {
  it("keep their cluster id, until the cluster is replaced or restored", async () => {
    const flags = ["--timeout=60s"];
    await using cluster = await EtcdCluster.create({ flags });
    const startAndReadId = async () => {
      await cluster.startAll();
      const ids = await Promise.all(cluster.ids.map(async (id) => {
        using client = await connect(cluster.port(id, "etcd"));
        return (await client.call(range, { key })).header?.clusterId;
      }));
      assertEquals(new Set(ids).size, 1);
      return ids[0];
    };
    const wipe = async () => {
      await cluster.kill();
      for (const id of cluster.ids) {
        rmSync(cluster.memberDirectory(id), { recursive: true });
      }
    };
    const first = await startAndReadId();
    await cluster.kill();
    assertEquals(await startAndReadId(), first);
    const file = join(cluster.directory, "backup");
    const backup = await fetch(`${cluster.url(1)}/backup`);
    writeFileSync(file, await backup.bytes());

    await wipe();
    const ids = [0, first, await startAndReadId()];

    cluster.flags.push("--deployment=new");
    const members = cluster.ids.map((id) => ({
      id,
      address: cluster.address(id),
    }));
    for (let round = 0; round < 2; round++) {
      await wipe();
      for (const id of cluster.ids) {
        const directory = cluster.memberDirectory(id);
        await restore({ file, id, directory, members, deployment: "new" });
      }
      ids.push(await startAndReadId());
    }
    assertEquals(new Set(ids).size, 5);
  });

  it("replicate the largest request, and keep watches when the leader is killed", async () => {
    const limit = 10 * 1024 * 1024;
    const flags = [
      "--timeout=60s",
      `--etcd-max-request-bytes=${limit}`,
      // On a busy machine, an election may then take 15 seconds.
      "--election-timeout=5s",
    ];
    await using cluster = await EtcdCluster.create({ flags });
    await cluster.startAll();
    const leader = await cluster.leader();
    using one = await connect(cluster.port(1 + leader % 3, "etcd"));
    using other = await connect(cluster.port(1 + (leader + 1) % 3, "etcd"));
    const streams = [one, other].map((client) => {
      const stream = client.stream(watch, HAS_LEADER);
      stream.send({ createRequest: { key, startRevision: 1 } });
      return stream;
    });
    const value = new Uint8Array(limit - 25);
    await one.call(put, { key, value });
    await cluster.kill([leader]);
    for (const client of [one, other]) {
      await client.call(range, { key, keysOnly: true }, HAS_LEADER);
      await client.call(put, { key }, HAS_LEADER);
    }
    for (const stream of streams) {
      const lengths = () =>
        stream.responses.flatMap(({ events }) => events)
          .map(({ kv }) => kv?.value.length);
      await stream.until(() => lengths().length === 3);
      assertEquals(lengths(), [value.length, 0, 0]);
    }
  });
});
