/** A retry does not use an HTTP/2 connection that has fallen silent. */
import { writeFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { CA, HOSTS } from "../../support/certificates.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import { withSite } from "../../support/recovery/support.ts";
import { startHttp2Proxy } from "../../support/rpc/http2_proxy.ts";
import { newCounter, OPTIONS } from "../../support/rpc/machine.ts";
import { sleep } from "../../support/waiting.ts";

/** Long enough for the client to start a second attempt. */
const SLOW_MS = 4_000;

describe("Calls and streams leave a silent connection", () => {
  for (const runtime of RUNTIMES) {
    it(`on ${runtime}`, () =>
      withSite(async (site) => {
        await using cluster = await startTestCluster(newCounter, { size: 1 });
        const app = rpcApp(cluster.member(1), OPTIONS);
        const respond = async (request: Request) => {
          if (request.headers.get("user") === "slow") await sleep(SLOW_MS);
          return await app.fetch(request);
        };
        const local = { hostname: "127.0.0.1", port: 0, onListen() {} };
        const { cert, key } = HOSTS.host;
        await using server = Deno.serve({ ...local, cert, key }, respond);
        await using plain = Deno.serve(local, respond);
        using proxy = await startHttp2Proxy(
          `127.0.0.1:${plain.addr.port}`,
          100,
        );
        const ca = site.path("ca.pem");
        writeFileSync(ca, CA);
        const command = commandFor(
          runtime,
          bundleOf("tests/e2e/environment/silent_connections.ts"),
          ...[`${server.addr.port}`, new URL(proxy.url).port],
        );
        const env = {
          BUN_FEATURE_FLAG_EXPERIMENTAL_HTTP2_CLIENT: "1",
          DENO_CERT: ca,
          NODE_EXTRA_CA_CERTS: ca,
        };
        await using client = new TestProcess(command, { env });
        const { code, err } = await client.end();
        assertEquals(code, 0, err);
      }));
  }
});
