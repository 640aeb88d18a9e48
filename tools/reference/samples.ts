/**
 * Runs the library and the key-value server, and collects what they publish about
 * themselves. A metric reveals its labels only once it has a sample, so each
 * function first causes the events that the metrics count.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { adminApp } from "../../src/admin/mod.ts";
import { RaftMetrics } from "../../src/admin/metrics/mod.ts";
import { KvMachine } from "../../src/machines/kv/mod.ts";
import { startTestCluster } from "../../src/testing/test_cluster.ts";

export interface Sample {
  /** A scrape in the Prometheus text format. */
  readonly metrics: string;
  readonly openApi: unknown;
}

export async function sampleLibrary(): Promise<Sample> {
  await using cluster = await startTestCluster(() => new KvMachine(), {
    // On a busy computer, the leader must not step down before the scrape.
    tuning: { checkQuorum: false, electionTicks: 100 },
  });
  const leader = await cluster.leader();
  const follower = cluster.member(leader.id === 1 ? 2 : 1);
  const metrics = new RaftMetrics();
  metrics.add(follower);
  await follower.stop();
  leader.problems = () => [{ code: "sample", message: "Sample problem" }];
  metrics.add(leader);
  metrics.failed("write", new Error("Sample failure"));
  metrics.refused("message", "sample");
  await leader.read({ type: "get", key: "sample" });
  const scrape = metrics.text();
  const document = await adminApp(leader).request("/openapi.json");
  return { metrics: scrape, openApi: await document.json() };
}

export async function sampleServer(): Promise<Sample> {
  const data = await Deno.makeTempDir();
  const server = spawn(Deno.execPath(), [
    ...["run", "-A", "contrib/etcd/main.ts", "serve", "--exit-with-stdin"],
    ...["--id", "1", "--members", `1=127.0.0.1:${freePort()}`],
    ...["--http", "127.0.0.1:0", "--etcd", "127.0.0.1:0"],
    ...["--data", data, "--log-level", "error"],
  ], { stdio: ["pipe", "pipe", "inherit"] });
  const exited = once(server, "exit");
  try {
    for await (const line of createInterface(server.stdout)) {
      const [, http, etcd] = /^ready .*http=(\S+).*etcd=(\S+)/.exec(line) ?? [];
      if (http === undefined) continue;
      await request(`http://${http}/kv/missing`);
      const range = { method: "POST", body: '{"key":"YQ=="}' };
      await request(`${etcd}/v3/kv/range`, range);
      return {
        metrics: await request(`http://${http}/metrics`),
        openApi: JSON.parse(await request(`http://${http}/openapi.json`)),
      };
    }
    throw new Error("Cannot sample the server: it exited before it was ready");
  } finally {
    server.kill("SIGKILL");
    await exited;
    await Deno.remove(data, { recursive: true });
  }
}

async function request(url: string, init?: RequestInit): Promise<string> {
  return await (await fetch(url, init)).text();
}

function freePort(): number {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  return listener.addr.port;
}
