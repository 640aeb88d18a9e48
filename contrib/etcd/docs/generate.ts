/**
 * Generates the lists of settings and metrics in this folder. With `--check`,
 * writes nothing and fails if a page is out of date. Run it in the root of the
 * repository.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { freeAddress } from "../../../tests/support/ports.ts";
import { until } from "../../../tests/support/waiting.ts";
import { flagList } from "../../../tools/reference/cli.ts";
import { updatePages } from "../../../tools/reference/markdown.ts";
import { metricsTable } from "../../../tools/reference/metrics.ts";
import { SETTINGS } from "../config/settings.ts";
import { toFlags } from "../config/sources.ts";

/** Runs a member, and returns its metrics in the Prometheus text format. */
async function scrapeServer(): Promise<string> {
  const data = await Deno.makeTempDir();
  const server = spawn(Deno.execPath(), [
    ...["run", "-A", "contrib/etcd/main.ts", "serve", "--exit-with-stdin"],
    ...["--id", "1", "--members", `1=${await freeAddress()}`],
    ...["--http", "127.0.0.1:0", "--etcd", "127.0.0.1:0"],
    ...["--data", data, "--log-level", "error"],
  ], { stdio: ["pipe", "pipe", "inherit"] });
  const exited = once(server, "exit");
  try {
    for await (const line of createInterface(server.stdout)) {
      const etcd = /^ready .*etcd=(\S+)/.exec(line)?.[1];
      if (etcd === undefined) continue;
      // The metrics of calls reveal their labels only once they have a sample.
      const range = { method: "POST", body: '{"key":"YQ=="}' };
      // The port refuses clients until the member has joined its group.
      const response = await until(
        () => fetch(`${etcd}/v3/kv/range`, range).catch(() => undefined),
        { what: "get a response from the etcd port", everyMs: 100 },
      );
      await response.text();
      return await (await fetch(`${etcd}/metrics`)).text();
    }
    throw new Error("Cannot scrape the server: it exited before it was ready");
  } finally {
    server.kill("SIGKILL");
    await exited;
    await Deno.remove(data, { recursive: true });
  }
}

updatePages({
  "contrib/etcd/docs/metrics.md": [
    metricsTable(await scrapeServer(), "balsa_kv_"),
  ],
  "contrib/etcd/docs/settings.md": [flagList(toFlags(SETTINGS))],
});
