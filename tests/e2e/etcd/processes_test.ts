/** Tests what etcd clients see when the processes of a cluster end and start. */
import { assertEquals } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { restore } from "@balsa/raft/tools";
import { put, range, status, watch } from "../../examples/kv/etcd/client.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { newMembers, withProcesses } from "./processes.ts";

const HAS_LEADER = { hasleader: "true" };
const key = Uint8Array.of(97);

describe("the processes of a cluster for etcd clients", () => {
  it("keep their cluster id, until the cluster is replaced or restored", async () => {
    const members = await newMembers();
    const data = temporaryDirectory();
    const file = join(data, "backup");
    const idOf = (name: string, ...flags: string[]) =>
      withProcesses(
        members,
        { data: join(data, name), flags },
        async (running) => {
          const ids = await Promise.all(
            running.map(async ({ client }) =>
              (await client.call(range, { key })).header?.clusterId
            ),
          );
          assertEquals(new Set(ids).size, 1);
          const backup = await fetch(
            `http://127.0.0.1:${members[0]?.http}/backup`,
          );
          writeFileSync(`${file}-${name}`, await backup.bytes());
          return ids[0];
        },
      );
    const first = await idOf("first");
    assertEquals(await idOf("first"), first);
    const ids = [0, first, await idOf("empty")];
    for (const name of ["restored", "restored-again"]) {
      const list = members.map(({ address, id }) => ({ id, address }));
      for (const { id } of members) {
        const directory = join(data, name, `${id}`);
        const options = { id, directory, members: list, deployment: "new" };
        await restore({ file: `${file}-first`, ...options });
      }
      ids.push(await idOf(name, "--deployment=new"));
    }
    assertEquals(new Set(ids).size, 5);
  });

  it("replicate the largest request, and keep watches when the leader is killed", async () => {
    const limit = 10 * 1024 * 1024;
    const flags = [
      `--etcd-max-request-bytes=${limit}`,
      // On a busy machine, an election may then take 15 seconds.
      "--election-timeout=5s",
    ];
    const data = temporaryDirectory();
    await withProcesses(
      await newMembers(),
      { data, flags },
      async (running) => {
        const leader = (await running[0]?.client.call(status, {}))?.leader;
        const others = running.filter(({ id }) => id !== leader);
        const streams = others.map(({ client }) => {
          const stream = client.stream(watch, HAS_LEADER);
          stream.send({ createRequest: { key, startRevision: 1 } });
          return stream;
        });
        const value = new Uint8Array(limit - 25);
        await others[0]?.client.call(put, { key, value });
        await running.find(({ id }) => id === leader)?.server.signal("SIGKILL");
        for (const { client } of others) {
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
      },
    );
  });
});
