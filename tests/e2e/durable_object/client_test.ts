import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { withCounter } from "../../support/rpc/served.ts";
import { EXPECTED } from "../../support/rpc/story.ts";
import { Workerd } from "./workerd.ts";

it("calls and watches a server from a stateless Worker", async () => {
  const script = await bundleWorker(
    new URL("./client_worker.ts", import.meta.url),
  );
  await withCounter(async (url) => {
    await using edge = new Workerd(script, { URL: url });
    assertEquals(await edge.json("/"), EXPECTED);
  });
});
