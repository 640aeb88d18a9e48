/** Runs a defined machine in a Durable Object. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import {
  bundleWorker,
  withDurableObject,
} from "../../support/e2e/bundle_worker.ts";
import { EXPECTED } from "../../support/e2e/machines/queue_story.ts";
import { assertMentions } from "../../support/messages.ts";
import { exceedLimit } from "./exceed_limit.ts";

describe("a defined machine in workerd", () => {
  it("reaches the limit of a call at the same row as on Deno", async () => {
    const script = await bundleWorker(
      new URL("./workerd_worker.ts", import.meta.url),
    );
    const expected = await exceedLimit();
    assertMentions(expected, "rows written");
    assertEquals(
      await withDurableObject(
        script,
        temporaryDirectory(),
        (get) => get("/limit"),
      ),
      expected,
    );
  });

  it("has tables, timers, events and errors, even after a restart from its snapshot", async () => {
    const folder = temporaryDirectory();
    const script = await bundleWorker(
      new URL("./workerd_worker.ts", import.meta.url),
    );
    for (let round = 1; round <= 2; round++) {
      const outcome = await withDurableObject(
        script,
        folder,
        (get) => get("/"),
      );
      assertEquals(outcome, EXPECTED);
    }
  });
});
