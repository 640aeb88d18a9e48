/** Tests what commands, redirects and dashboards learn about other members. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { afterEach, describe, it, mock } from "node:test";
import { EventReader } from "../support/event_reader.ts";
import { GroupServers, type StartOptions } from "../support/group_servers.ts";
import { run } from "../support/run_client.ts";
import { sleep } from "../../../support/waiting.ts";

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

/** Waits until the verdict on the dashboard of a member matches. */
async function untilVerdict(
  cluster: GroupServers,
  id: number,
  pattern: RegExp,
): Promise<void> {
  const request = new Request("http://127.0.0.1/dashboard/stream");
  const reader = new EventReader(
    await serverOf(cluster, id).app.fetch(request),
  );
  let text = "";
  // The dashboard sends at most two events per second.
  for (let count = 0; count < 60 && !pattern.test(text); count++) {
    const event = await reader.next();
    if (event?.type !== "state") continue;
    text = JSON.stringify(Reflect.get(Object(event.data), "verdict"));
  }
  await reader.cancel();
  assertMatch(text, pattern);
}

/** Returns the target of a redirect by one of the followers. */
async function redirectOf(cluster: GroupServers, path: string) {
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

describe("members whose HTTP addresses lead to another server", () => {
  afterEach(stopAll);

  /** As if all machines had `--http 127.0.0.1:8001`, seen from the first one. */
  async function startWithOneAddress(): Promise<GroupServers> {
    let first: string | undefined;
    const cluster = await start(3, { advertise: (own) => first ??= own });
    // A member learns the addresses of the others when it leads them.
    const { group } = serverOf(cluster, 1);
    while (group.status().members.some((one) => one.clientAddress === null)) {
      await cluster.settle("POST", "/leader", '{"to":1}');
      await sleep(20);
    }
    return cluster;
  }

  it("do not count as ready in a restart plan", async () => {
    const { address } = serverOf(await startWithOneAddress(), 1);
    const args = ["restart-plan", "2", "--wait", "0s", "--endpoint", address];
    let plan = await run(...args);
    while (plan.err.includes("has no leader")) plan = await run(...args);
    assertEquals(plan.code, 1);
    assertMatch(
      plan.err,
      /member 1 .*member 3.*--advertise/,
    );
  });

  it("do not get the snapshot of another member", async () => {
    const cluster = await startWithOneAddress();
    await untilVerdict(
      cluster,
      1,
      /"warning".*another server .*members 2 and 3/,
    );
    const { status, text } = await cluster.call("POST", "/snapshot?member=2");
    assertEquals(status, 503, text);
    assertMatch(text, /member 1 responds at/);
    assertEquals(serverOf(cluster, 1).group.status().snapshotIndex, 0);
  });

  it("do not redirect writes to another cluster that has a member with the leader's id", async () => {
    const other = await start(1);
    const { address } = serverOf(other, 1);
    const cluster = await start(2, { advertise: () => address });
    const transfer = () => cluster.settle("POST", "/leader", '{"to":1}');
    let location = "";
    while (!/receiver=1\./.test(location)) {
      await transfer();
      location = await redirectOf(cluster, "/kv/a?forward=no");
    }
    const response = await fetch(location, { method: "PUT", body: "1" });
    assertMatch(await response.text(), /"wrongMember".*another cluster/);
    assertEquals(response.status, 421);
    assertEquals((await other.settle("GET", "/kv/a")).status, 404);
  });

  it("redirect to a leader that accepts the request if the addresses are right", async () => {
    const cluster = await start(3);
    const location = await redirectOf(cluster, "/kv/first?forward=no");
    assertEquals(await (await fetch(location)).text(), "1");
  });
});

describe("a follower whose disk hangs", () => {
  afterEach(stopAll);

  it("appears in a warning on every dashboard", async () => {
    const cluster = await start(3);
    let release = () => {};
    const released = new Promise<void>((resolve) => release = resolve);
    const { storage } = serverOf(cluster, 3);
    const write = storage.write.bind(storage);
    mock.method(storage, "write", async (...args: Parameters<typeof write>) => {
      await released;
      await write(...args);
    });
    try {
      await cluster.ok("PUT", "/kv/second", "2");
      await Promise.all(
        [1, 2, 3].map((id) =>
          untilVerdict(
            cluster,
            id,
            /"warning".*member 3 is not ready.*disk of member 3 does not/,
          )
        ),
      );
    } finally {
      release();
    }
    await untilVerdict(cluster, 1, /All 3 members are running/);
  });
});
