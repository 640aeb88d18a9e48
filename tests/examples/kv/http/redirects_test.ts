/** Tests redirects to other members. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { afterEach, describe, it } from "node:test";
import { GroupServers, type StartOptions } from "../support/group_servers.ts";
import { sleep, until } from "../../../support/waiting.ts";

const clusters: GroupServers[] = [];

async function start(size: number, options?: StartOptions) {
  const cluster = new GroupServers(size);
  clusters.push(cluster);
  await cluster.start(options);
  await cluster.ok("PUT", "/kv/first", "1");
  return cluster;
}

async function stopAll(): Promise<void> {
  await Promise.all(clusters.splice(0).map((cluster) => cluster.stop()));
}

function serverOf(cluster: GroupServers, id: number) {
  const server = cluster.running.get(id);
  assert(server !== undefined);
  return server;
}

/** Returns the URL that a follower redirects to. */
async function fetchRedirect(cluster: GroupServers, path: string) {
  for (;; await sleep(20)) {
    for (const { address } of cluster.running.values()) {
      const response = await fetch(`http://${address}${path}`, {
        redirect: "manual",
      });
      await response.arrayBuffer();
      const location = response.headers.get("location");
      if (location !== null) return location;
    }
  }
}

describe("redirects to the leader's HTTP address", () => {
  afterEach(stopAll);

  it("never deliver a write to a member of another cluster with the same id", async () => {
    const other = await start(1);
    const { address } = serverOf(other, 1);
    const cluster = await start(2, { advertise: () => address });
    const transfer = () => cluster.settle("POST", "/leader", '{"to":1}');
    let location = "";
    while (!/receiver=1\./.test(location)) {
      await transfer();
      location = await fetchRedirect(cluster, "/kv/a?forward=no");
    }
    const response = await fetch(location, { method: "PUT", body: "1" });
    assertMatch(await response.text(), /"wrongMember".*another cluster/);
    assertEquals(response.status, 421);
    assertEquals((await other.settle("GET", "/kv/a")).status, 404);
  });

  it("never lead from HTTPS to plain HTTP", async () => {
    let secure = "";
    const cluster = await start(2, {
      advertise: (address) => secure ? address : `https://${secure = address}`,
    });
    const to = serverOf(cluster, 1).address === secure ? 2 : 1;
    await until(async () => {
      await cluster.settle("POST", "/leader", JSON.stringify({ to }));
      // After a forwarded read, the follower knows the leader.
      await (await fetch(`http://${secure}/kv/first`)).text();
      const response = await fetch(`http://${secure}/kv/first?forward=no`, {
        redirect: "manual",
      });
      assertEquals(response.headers.get("location"), null);
      return (await response.text()).includes("notLeader");
    });
  });

  it("are accepted by the leader if the address is correct", async () => {
    const cluster = await start(3);
    const location = await fetchRedirect(cluster, "/kv/first?forward=no");
    assertEquals(await (await fetch(location)).text(), "1");
  });
});
