/** Tests the WebSocket transport in workerd. */
import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { startMiniflare } from "../../support/e2e/miniflare.ts";

const script = await bundleWorker(
  new URL("./websocket_worker.ts", import.meta.url),
);

// With the first compatibility date, the program must respond to a close frame.
// With the second one, binary messages are blobs by default.
// `nodejs_compat` adds a `node:crypto` that the transport must not use.
const RUNS = [
  ["2026-01-01", "/run?idle"],
  ["2026-04-20", "/run", "nodejs_compat"],
] as const;

for (const [compatibilityDate, path, ...compatibilityFlags] of RUNS) {
  it(`WebSocketTransport fulfils the contract in workerd: ${compatibilityDate}, ${path}`, async () => {
    const miniflare = startMiniflare({
      modules: true,
      script,
      compatibilityDate,
      compatibilityFlags,
      durableObjects: { HOSTS: "Hosts" },
    });
    try {
      const response = await fetch(
        new URL(path, String(await miniflare.ready)),
      );
      const { count, failures } = await response.json();
      assertEquals(failures, []);
      assert(count > 0);
    } finally {
      await miniflare.dispose();
    }
  });
}
