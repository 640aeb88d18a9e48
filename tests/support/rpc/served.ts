import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { listen } from "../admin/listener/servers.ts";
import { withTimeout } from "../waiting.ts";
import { newCounter, OPTIONS } from "./machine.ts";

/** Serves a new counter on a real port while `use` runs. */
export async function withCounter<T>(
  use: (url: string) => Promise<T>,
): Promise<T> {
  const cluster = await startTestCluster(newCounter, { size: 1 });
  const { fetch } = rpcApp(cluster.member(1), OPTIONS);
  const server = await listen(fetch);
  try {
    const url = `http://127.0.0.1:${server.address.port}`;
    return await withTimeout(use(url), 60_000, "use the counter");
  } finally {
    await cluster.stop();
    await server.close(0);
  }
}
