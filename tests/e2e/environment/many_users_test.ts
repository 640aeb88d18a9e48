/** Streams leave room for calls in the real connection pools of Deno and Bun. */
import { writeFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { CA, HOSTS } from "../../support/certificates.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { withSite } from "../../support/recovery/support.ts";
import { newCounter } from "../../support/rpc/machine.ts";

/** `Deno.serve` allows 200 streams per connection, and Bun 256 requests. */
const CASES = [
  { runtime: "deno", fetch: "default", users: 220, sharesSlots: false },
  { runtime: "deno", fetch: "custom", users: 220, sharesSlots: true },
  { runtime: "deno", fetch: "http1", users: 100, sharesSlots: false },
  { runtime: "bun", fetch: "default", users: 220, sharesSlots: false },
  { runtime: "bun", fetch: "default", users: 270, sharesSlots: true },
] as const;

describe("A live query for each user leaves room for commands", () => {
  for (const { fetch, runtime, sharesSlots, users } of CASES) {
    it(`on ${runtime}, with ${users} users and the ${fetch} fetch`, () =>
      withSite(async (site) => {
        await using cluster = await startTestCluster(newCounter, { size: 1 });
        const app = rpcApp(cluster.member(1), {
          expose: ["add", "total"],
          authorize: ({ request }) => request.headers.get("user"),
        });
        const { cert, key } = HOSTS.host;
        // Bun's limit needs no TLS, whose handshakes take time.
        const hasTls = runtime === "deno";
        await using server = Deno.serve(
          {
            hostname: "127.0.0.1",
            port: 0,
            ...hasTls && { cert, key },
            onListen() {},
          },
          app.fetch,
        );
        const ca = site.path("ca.pem");
        writeFileSync(ca, CA);
        const url = `${
          hasTls ? "https" : "http"
        }://127.0.0.1:${server.addr.port}`;
        const command = commandFor(
          runtime,
          bundleOf("tests/e2e/environment/many_users.ts"),
          ...[url, `${users}`, fetch],
        );
        const env = { DENO_CERT: ca };
        await using service = new TestProcess(command, { env });
        const { code, err, out } = await service.end();
        assertEquals(code, 0, err);
        const { currentCount, streamCount } = JSON.parse(out);
        assertEquals([currentCount, streamCount > users], [users, sharesSlots]);
      }));
  }
});
