import { assertEquals } from "@std/assert";
import { afterEach, describe, it } from "node:test";
import { present } from "../../../../../tests/support/present.ts";
import { readServeConfig } from "../../../config/config.ts";
import { startEtcd } from "../../../server/etcd.ts";
import { memberList, status, TestClient } from "../../support/etcd/client.ts";
import { type EtcdMember, withMembers } from "../../support/etcd/cluster.ts";

const closers: (() => unknown)[] = [];

/** Opens a second etcd port for a member, as `serve` does. */
async function open(member: EtcdMember | undefined, adminUrl: string) {
  const { group, machine } = present(member);
  const flags = { id: "1", raft: "a:1", timeout: "1m", etcd: "127.0.0.1:0" };
  const config = readServeConfig({
    flags: new Map(Object.entries(flags)),
    env: {},
  });
  const { server } = await startEtcd(config, {
    adminUrl,
    credentials: { tokens: {}, http: undefined, clientCa: undefined },
    group,
    machine,
    maxConnections: 10,
    maxWaiting: 10,
    metrics: () => Promise.resolve(""),
    refusesAdmin: false,
    warn: () => {},
  });
  const client = new TestClient(server.port);
  closers.push(() => client.close(), () => server.close());
  return { client, port: server.port };
}

describe("The list of members for etcd clients", () => {
  afterEach(async () => {
    for (const close of closers.splice(0)) await close();
  });

  it("has the URL that each member reports, and none for a member that reports none", () =>
    withMembers(3, async (first, second) => {
      const one = await open(first, "http://one.example:8001/");
      const two = await open(second, "https://[::1]:8002/");
      const { members } = await one.client.call(memberList, {});
      assertEquals(members.map(({ clientUrls }) => clientUrls), [
        [`http://one.example:${one.port}`],
        [`https://[::1]:${two.port}`],
        [],
      ]);
    }));

  it("includes a member's URL even while an earlier lookup is still pending", () =>
    withMembers(2, async (first, second) => {
      const url = "http://member-2:2379";
      let respond = () => {};
      const response = new Promise((resolve) => respond = () => resolve(url));
      present(second).host.respond("etcdUrl", () => response);
      const one = await open(first, "http://127.0.0.1:1/");
      // The first call assigns the cluster ID.
      await one.client.call(status, {});
      const lists = [1, 2].map(() => one.client.call(memberList, {}));
      // The server handles the requests of a connection in their order.
      await one.client.call(status, {});
      respond();
      for (const { members } of await Promise.all(lists)) {
        assertEquals(members[1]?.clientUrls, [url]);
      }
    }));
});
