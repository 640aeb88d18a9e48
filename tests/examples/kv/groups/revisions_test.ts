/** Tests that a group number never uses a revision, token or lease ID twice. */
import { assertEquals, assertGreater } from "@std/assert";
import { describe, it } from "node:test";
import { GroupServers } from "../support/group_servers.ts";

/** The numbers that group 7 hands out. */
interface Numbers {
  readonly revision: number;
  readonly token: number;
  readonly lease: number;
}

async function use(servers: GroupServers, leases = 1): Promise<Numbers> {
  const json = async (method: string, path: string, body: string) =>
    JSON.parse(await servers.ok(method, `/groups/7${path}`, body));
  const { revision } = await json("PUT", "/kv/a", "value");
  const { token } = await json(
    "POST",
    "/locks/a",
    '{"owner":"me","ttlMs":600000}',
  );
  let lease = 0;
  for (let count = 0; count < leases; count++) {
    ({ lease } = await json("POST", "/leases", '{"ttlMs":600000}'));
  }
  return { revision, token, lease };
}

async function assertNewNumbers(
  servers: GroupServers,
  old: Numbers,
  query = "",
): Promise<Numbers> {
  await servers.ok("DELETE", `/groups/7${query}`);
  await servers.ok("POST", "/groups", '{"group":7}');
  const now = await use(servers);
  for (const name of ["revision", "token", "lease"] as const) {
    assertGreater(now[name], old[name], name);
  }
  const etag = { "if-match": `"${old.revision}"` };
  const { status } = await servers.settle("PUT", "/groups/7/kv/a", "x", etag);
  assertEquals(status, 412);
  return now;
}

for (const size of [1, 3]) {
  describe(`a deleted and recreated group in a cluster of ${size}`, () => {
    async function withSeventh(test: (servers: GroupServers) => Promise<void>) {
      const servers = new GroupServers(size);
      try {
        await servers.start({ timeoutMs: 5_000 });
        await servers.ok("POST", "/groups", '{"group":7}');
        await test(servers);
      } finally {
        await servers.stop();
      }
    }

    it("continues with higher revisions, tokens and lease ids", () =>
      withSeventh(async (servers) => {
        const second = await assertNewNumbers(servers, await use(servers, 5));
        await servers.stop();
        await servers.start();
        await assertNewNumbers(servers, second);
      }));

    it("keeps revisions increasing after billions of writes", () =>
      withSeventh(async (servers) => {
        await servers.ok("PUT", "/groups/7/kv/a", "first");
        for (const { groups } of servers.running.values()) {
          groups.get(7)?.machine.skipRevisions(5e9);
        }
        await assertNewNumbers(servers, await use(servers));
      }));

    it("keeps revisions increasing if the deleted group had no quorum", () =>
      withSeventh(async (servers) => {
        const old = await use(servers);
        for (const { groups } of servers.running.values()) {
          await groups.get(7)?.member.stop();
        }
        await assertNewNumbers(servers, old, "?force=yes");
      }));
  });
}
