import { assertMatch } from "@std/assert";
import { it } from "node:test";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import { buildProgram } from "../../../support/e2e/examples/kv/program.ts";
import { targetOf } from "../../../support/e2e/proxy_requests.ts";
import { RawClient } from "../../../support/raw_client.ts";
import { withTimeout } from "../../../support/waiting.ts";

it("Bun closes an idle connection, but no slow request or silent watch", async () => {
  const cluster = await KvCluster.create({
    flags: ["--timeout", "15s"],
    programs: [buildProgram("bun")],
    size: 2,
  });
  const send = (line: string) =>
    new RawClient(targetOf(cluster.url(1)))
      .send(`${line} HTTP/1.1\r\nHost: localhost\r\n\r\n`);
  try {
    await cluster.startAll();
    const watch = send("GET /watch");
    await watch.includes("event: ready");
    await cluster.end(2, "SIGKILL");

    const idle = send("GET /healthz");
    const slow = send("HEAD /kv/a");
    await Promise.race([slow.includes("\r\n\r\n"), slow.closed]);
    assertMatch(slow.text, /^HTTP\/1\.1 503 /);
    await withTimeout(idle.closed, 30_000, "close the idle connection");

    await cluster.start(2);
    send("PUT /kv/a");
    await Promise.race([watch.includes("event: change"), watch.closed]);
    assertMatch(watch.text, /event: change/);
  } finally {
    await cluster.close();
  }
});
