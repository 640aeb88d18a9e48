/** What an operator sees of an admin app, without sockets. */
import { assertEquals } from "@std/assert";
import type { Hono } from "hono";
import type { HealthSummary } from "../../../src/admin/dashboard/health_summary.ts";
import { openStream } from "../../support/admin/cluster.ts";
import { balsa } from "../../support/cli/run.ts";

/** Returns the output of a `balsa` command, which must succeed. */
export async function runCli(app: Hono, ...args: string[]): Promise<string> {
  const endpoint = "--endpoint=127.0.0.1:1";
  if (!args.includes(endpoint)) args.unshift(endpoint);
  const { fetch } = globalThis;
  globalThis.fetch = async (url, init) => await app.request(url, init);
  try {
    const { code, err, out } = await balsa(...args);
    assertEquals(code, 0, `${JSON.stringify(args)}: ${err}`);
    return out;
  } finally {
    globalThis.fetch = fetch;
  }
}

/** Returns the advice at the top of the dashboard, one item per line. */
export async function readDashboard(app: Hono): Promise<string> {
  const reader = await openStream(app);
  const { data } = await reader.next() ?? {};
  await reader.cancel();
  return (data as { verdict: HealthSummary }).verdict.advice.join("\n");
}
