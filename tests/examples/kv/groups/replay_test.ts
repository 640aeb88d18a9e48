/** Tests servers that replay an outdated list of groups after a restart. */
import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import type { CommittedCommand } from "@balsa/raft";
import { type KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import { createdAt } from "../../../../examples/kv/http/group_list.ts";
import { GroupServers } from "../support/group_servers.ts";

/** Holds the replay of group 1 at the first list that contains group 7. */
class HeldReplay {
  release = () => {};
  #reach = () => {};
  readonly reached = new Promise<void>((resolve) => this.#reach = resolve);
  readonly #released = new Promise<void>((resolve) => this.release = resolve);

  readonly newFirst = (): KvMachine => {
    const machine = new KvMachine();
    const apply = machine.apply.bind(machine);
    const held = async (entries: readonly CommittedCommand<KvCommand>[]) => {
      const results = [];
      for (const entry of entries) {
        results.push(...apply([entry]));
        if (createdAt(machine, 7) === undefined) continue;
        this.#reach();
        await this.#released;
      }
      return results;
    };
    return Object.assign(machine, { apply: held });
  };
}

/** Runs a test with servers that have group 7. */
async function withSeventh(
  size: number,
  test: (servers: GroupServers) => Promise<void>,
): Promise<void> {
  const servers = new GroupServers(size);
  try {
    await servers.start();
    await servers.ok("POST", "/groups", '{"group":7}');
    await test(servers);
  } finally {
    await servers.stop();
  }
}

/** Restarts the servers, and expects no response from group 7 in the replay. */
async function restartSlowly(
  servers: GroupServers,
  during: () => void = () => {},
): Promise<void> {
  await servers.stop();
  const { newFirst, reached, release } = new HeldReplay();
  try {
    await servers.start({ newFirst, timeoutMs: 1_000 });
    await reached;
    const put = await servers.call("PUT", "/groups/7/kv/b", { body: "lost" });
    const get = await servers.call("GET", "/groups/7/kv/kept");
    assertEquals([put.status, get.status], [503, 503]);
    during();
  } finally {
    release();
  }
}

for (const size of [1, 3]) {
  describe(`a cluster of ${size} that replays its list of groups`, () => {
    it("does not bootstrap a deleted group again", () =>
      withSeventh(size, async (servers) => {
        const stored = () => servers.running.get(1)?.host.groups();
        await servers.ok("DELETE", "/groups/7");
        await servers.ok("POST", "/groups", '{"group":7}');
        await servers.ok("PUT", "/groups/7/kv/kept", "yes");
        const before = stored();
        await restartSlowly(servers, () => assertEquals(stored(), before));
        assertEquals(await servers.ok("GET", "/groups/7/kv/kept"), "yes");
      }));

    it("does not serve a deleted group whose data is still there", () =>
      withSeventh(size, async (servers) => {
        await servers.ok("PUT", "/groups/7/kv/kept", "no");
        // The servers crash before they have deleted the data.
        for (const { host } of servers.running.values()) {
          host.destroyGroup = () => Promise.resolve();
        }
        await servers.ok("DELETE", "/groups/7");
        await restartSlowly(servers);
        const { status } = await servers.settle("GET", "/groups/7/kv/kept");
        assertEquals(status, 404);
      }));
  });
}

it("a server that restarts without a quorum answers stale reads of its groups", () =>
  withSeventh(3, async (servers) => {
    await servers.ok("PUT", "/groups/7/kv/kept", "yes");
    // The commit index reaches the disk with the next entry.
    await servers.ok("PUT", "/groups/7/kv/next", "");
    await servers.ok("PUT", "/kv/next", "");
    await servers.stop();
    await servers.start({ ids: [1], timeoutMs: 200 });
    const path = "/groups/7/kv/kept?consistency=stale";
    let reply = await servers.settle("GET", path);
    // The group may still replay its log.
    while (reply.status === 404) reply = await servers.settle("GET", path);
    assertEquals(reply, { status: 200, text: "yes" });
  }));
