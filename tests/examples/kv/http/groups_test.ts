/** Tests the groups that clients create, with the HTTP API of three members. */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { describe, it } from "node:test";
import { GroupServers } from "../support/group_servers.ts";

/** Runs a test on server 1 after a restart without the other servers. */
async function withoutQuorum(
  test: (servers: GroupServers) => Promise<void>,
): Promise<void> {
  const servers = new GroupServers(3);
  try {
    await servers.start();
    await servers.ok("POST", "/groups", '{"group":7}');
    await servers.ok("PUT", "/groups/7/kv/kept", "yes");
    // The commit index reaches the disk with the next entry.
    await servers.ok("PUT", "/groups/7/kv/next", "");
    await servers.ok("PUT", "/kv/next", "");
    await servers.stop();
    await servers.start({ ids: [1], timeoutMs: 200 });
    await test(servers);
  } finally {
    await servers.stop();
  }
}

describe("a server that restarts without a quorum", () => {
  it("answers stale reads of its groups", () =>
    withoutQuorum(async (servers) => {
      const path = "/groups/7/kv/kept?consistency=stale";
      let reply = await servers.settle("GET", path);
      // The group may still replay its log.
      while (reply.status === 404) reply = await servers.settle("GET", path);
      assertEquals(reply, { status: 200, text: "yes" });
    }));

  it("reports that a request to create a group had no effect", () =>
    withoutQuorum(async (servers) => {
      const body = '{"group":8}';
      const { text } = await servers.call("POST", "/groups", { body });
      assertStringIncludes(text, "Cannot create group 8: ");
      assertStringIncludes(text, '"outcome":"notAppended"');
    }));
});
