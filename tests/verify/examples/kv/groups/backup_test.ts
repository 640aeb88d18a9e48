/** Tests that one backup of the key-value example brings back all of its groups. */
import { assertEquals, assertGreater, assertMatch } from "@std/assert";
import { join } from "node:path";
import { it } from "node:test";
import { balsa } from "../../../../support/cli/run.ts";
import { freePorts } from "../../../../support/ports.ts";
import { sleep } from "../../../../support/waiting.ts";
import type { TestProcess } from "../../../../support/e2e/process.ts";
import { KvCluster } from "../../../../support/e2e/examples/kv/cluster.ts";
import { startKv } from "../../../../support/e2e/examples/kv/program.ts";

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

/** Writes to group 1, and returns the revision of the write. */
async function nextRevision(url: string): Promise<number> {
  return JSON.parse(await call("PUT", `${url}/kv/b`, "x")).revision;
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
    const done = await balsa(
      "restore",
      file,
      ...own,
      "--members",
      `${members}`,
    );
    assertEquals(done.code, 0, done.err);
    own.push("--raft", `127.0.0.1:${ports[size + at]}`);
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
      for (const group of [1, 7, 8]) await create(old, group);
      for (const group of [1, 7, 8]) {
        await call("PUT", `${old}/cluster/${group}?key=a&value=in-${group}`);
      }
      const file = join(cluster.directory, "backup");
      const endpoint = ["--endpoint", old.slice("http://".length)];
      const { err, out } = await balsa("backup", file, ...endpoint);
      assertMatch(out, /^wrote and verified .* 4 groups/, err);
      const { out: listed } = await balsa("verify-backup", file);
      assertMatch(listed, /groups 1, "1", "7", "8"$/m);

      // The restore loses the second group 8, and group 9.
      await call("DELETE", `${old}/groups/8`);
      for (const group of [8, 9]) await create(old, group);
      const lost = await nextRevision(old);
      await cluster.kill();

      const url = await startRestored(file, size, servers);
      for (const group of [1, 7, 8]) {
        const value = await call("GET", `${url}/cluster/${group}?key=a`);
        assertEquals(value, `completed:in-${group}`);
      }
      await create(url, 9);
      assertGreater(await nextRevision(url), lost);
    } finally {
      await Promise.all(servers.map((server) => server.signal("SIGKILL")));
      await cluster.close();
    }
  });
}
