/**
 * Tests that a member in a Durable Object keeps its data. miniflare runs the
 * worker.
 */
import { before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  bundleWorker,
  withDurableObject,
} from "../../../support/e2e/bundle_worker.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

let folder = "";
let worker = "";

before(async () => {
  folder = temporaryDirectory();
  worker = await bundleWorker(
    new URL("./durable_object_worker.ts", import.meta.url),
  );
});

describe("KvStorage in a Durable Object", () => {
  it("fulfils the storage contract", async () => {
    const results = await withDurableObject(
      worker,
      folder,
      (get) => get("/suite"),
    );
    assert(Array.isArray(results) && results.length > 25, "no suite ran");
    assertEquals(results.filter(([, result]) => result !== "ok"), []);
  });

  it("keeps the data of a member when the worker restarts", async () => {
    for (const round of [1, 2]) {
      await withDurableObject(worker, folder, async (get) => {
        const before = await get("/serve?key=colour");
        const wanted = round === 1 ? undefined : `shade ${round - 1}`;
        assertEquals(Reflect.get(Object(before), "value"), wanted);
        await get(`/serve?key=colour&value=shade+${round}`);
      });
    }
  });
});
