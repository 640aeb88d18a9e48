/** Tests that one backup of a KV server brings back all of its groups. */
import { assertEquals, assertGreater, assertMatch } from "@std/assert";
import { join } from "node:path";
import { it } from "node:test";
import { GroupServers } from "../../../examples/kv/support/group_servers.ts";
import { run } from "../../../examples/kv/support/run_client.ts";
import { freePorts } from "../../../support/ports.ts";
import { sleep } from "../../../support/waiting.ts";
import type { TestProcess } from "../../support/process.ts";
import { KvCluster } from "../cluster.ts";
import { startKv } from "../program.ts";

let lastSequence = 0;

/** Retries a request that takes effect once. Returns the body. */
async function call(
  method: string,
  url: string,
  body: string | null = null,
): Promise<string> {
  const headers = { "idempotency-key": `backup-test/${++lastSequence}` };
  for (;;) {
    const response = await fetch(url, { method, body, headers });
    const text = await response.text();
    if (response.ok) return text;
    assertEquals(response.status, 503, text);
    await sleep(20);
  }
}

/** Takes a new lock in a group. Its token is the newest revision. */
async function tokenOf(url: string, group: number): Promise<number> {
  const lock = `${url}/groups/${group}/locks/${lastSequence}`;
  const body = '{"owner":"test","ttlMs":600000}';
  return JSON.parse(await call("POST", lock, body)).token;
}

/** Restores a backup for each member of a new cluster, and starts them. */
async function startRestored(
  file: string,
  size: number,
  servers: TestProcess[],
): Promise<string> {
  const ports = await freePorts(2 * size);
  const ids = Array.from({ length: size }, (_, at) => at + 4);
  const members = ids.map((id, at) => `${id}=127.0.0.1:${ports[size + at]}`);
  for (const [at, id] of ids.entries()) {
    const own = ["--id", `${id}`, "--data", `${file}-${id}`];
    own.push("--deployment", "new");
    const done = await run("restore", file, ...own, "--members", `${members}`);
    assertEquals(done.code, 0, done.err);
    const http = `127.0.0.1:${ports[at]}`;
    servers.push(startKv(["serve", ...own, "--http", http]));
  }
  await Promise.all(servers.map((server) => server.line(/^ready/)));
  return `http://127.0.0.1:${ports[0]}`;
}

for (const size of [1, 3]) {
  it(`a restore brings back all groups of a cluster of ${size}, with higher revisions than the lost writes`, async () => {
    const cluster = await KvCluster.create({ size });
    const servers: TestProcess[] = [];
    try {
      await cluster.startAll();
      const old = cluster.url(1);
      const create = (url: string, group: number) =>
        call("POST", `${url}/groups`, JSON.stringify({ group }));
      for (const group of [7, 8]) await create(old, group);
      for (const group of [1, 7, 8]) {
        await call("PUT", `${old}/groups/${group}/kv/a`, `in ${group}`);
      }
      const file = join(cluster.directory, "backup");
      const endpoint = ["--endpoint", old.slice("http://".length)];
      const { err, out } = await run("backup", file, ...endpoint);
      assertMatch(out, /^wrote and verified .* 3 groups/, err);
      const { out: listed } = await run("verify-backup", file);
      assertEquals(listed.match(/, group \d+, /g)?.length, 3, listed);

      // The restore loses the second group 8, and group 9.
      await call("DELETE", `${old}/groups/8`);
      for (const group of [8, 9]) await create(old, group);
      const lost = new Map<number, number>();
      for (const group of [1, 7, 8, 9]) {
        lost.set(group, await tokenOf(old, group));
      }
      await cluster.kill();

      const url = await startRestored(file, size, servers);
      for (const group of [1, 7, 8]) {
        const value = await call("GET", `${url}/groups/${group}/kv/a`);
        assertEquals(value, `in ${group}`);
      }
      await create(url, 9);
      for (const [group, token] of lost) {
        assertGreater(await tokenOf(url, group), token, `group ${group}`);
      }
    } finally {
      await Promise.all(servers.map((server) => server.signal("SIGKILL")));
      await cluster.close();
    }
  });
}

it("a backup fails instead of leaving out a group", async () => {
  const servers = new GroupServers(1);
  try {
    await servers.start();
    await servers.ok("POST", "/groups", '{"group":7}');
    const single = await servers.call("GET", "/groups/7/backup");
    assertEquals(single.status, 409);
    await servers.running.get(1)?.groups.get(7)?.member.stop();
    for (const query of ["", "?consistency=stale"]) {
      const { status, text } = await servers.call("GET", `/backup${query}`);
      assertEquals(status, 503);
      assertMatch(text, /Cannot back up group 7: /);
    }
  } finally {
    await servers.stop();
  }
});
