/** Tests members of the key-value example that connect over WebSockets. */
import { assertEquals } from "@std/assert";
import { it } from "node:test";
import { balsa } from "../../../support/cli/run.ts";
import { freePorts } from "../../../support/ports.ts";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import { startKv } from "../../../support/e2e/examples/kv/program.ts";

it("balsa adds a member by its ws:// URL", async () => {
  const cluster = await KvCluster.create({ transport: "websocket" });
  const [http, raft] = await freePorts(2);
  const url = `ws://127.0.0.1:${raft}/any/path`;
  const joiner = startKv([
    ...["serve", "--id", "4", "--join", "--transport", "websocket"],
    ...["--http", `127.0.0.1:${http}`, "--raft", url],
    ...["--data", cluster.memberDirectory(4)],
  ]);
  try {
    await Promise.all([cluster.startAll(), joiner.line(/^started/)]);
    await cluster.caughtUp();
    const { code, err } = await balsa(
      "add",
      `4=${url}`,
      "--endpoint",
      cluster.url(1),
    );
    assertEquals(code, 0, err);
    const body = "v".repeat(200_000);
    const headers = { "idempotency-key": "websocket-test/1" };
    const written = await fetch(`${cluster.url(1)}/kv/a`, {
      method: "PUT",
      body,
      headers,
    });
    assertEquals(written.status, 200, await written.text());
    assertEquals(
      await (await fetch(`http://127.0.0.1:${http}/kv/a`)).text(),
      body,
    );
    const ended = await joiner.signal("SIGTERM");
    assertEquals(ended.code, 0, ended.err);
  } finally {
    await joiner.signal("SIGKILL");
    await cluster.close();
  }
});
