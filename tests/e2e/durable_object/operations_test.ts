/** Operates a group of Durable Objects as the guide describes, with `nodejs_compat`. */
import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { verifyBackup } from "../../../src/recovery/mod.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { WITH_NODE, Workerd } from "./workerd.ts";

const OPTIONS = { ...WITH_NODE, r2Buckets: ["BACKUPS"] };
const LONG_TIMEOUT = { timeoutMs: 60_000 };
const script = await bundleWorker(
  new URL("./operations_worker.ts", import.meta.url),
);

/** Returns the number of rows, or the error. */
const store = (edge: Workerd, bytes = 1, options = LONG_TIMEOUT) =>
  edge.json<unknown>("/store", [bytes, options]);

async function download(edge: Workerd, name: string): Promise<string> {
  const file = `${temporaryDirectory()}/downloaded.backup`;
  const response = await edge.fetch(`/bucket/${name}`);
  await Deno.writeFile(file, await response.bytes());
  return file;
}

describe("a group of Durable Objects with nodejs_compat", () => {
  it("serves adminApp", async () => {
    await using edge = new Workerd(script, {}, OPTIONS);
    await store(edge);
    const headers = { authorization: `Bearer ${"t".repeat(32)}` };
    for (const path of ["/", "/status", "/metrics", "/readyz", "/backup"]) {
      const response = await edge.fetch(path, { headers });
      assertEquals(response.status, 200, await response.text());
    }
  });

  it("logs through console", async () => {
    const variables = { OPTIONS: { members: ["enam"] } };
    await using edge = new Workerd(script, variables, OPTIONS);
    await (await edge.fetch("/status")).text();
    await until(() => edge.output.includes("not in `members`"));
    assertMatch(edge.output, /^error: balsa: Cannot start a member/m);
  });

  it("schedules backups to R2", async () => {
    const variables = { OPTIONS: { members: ["weur"] } };
    await using edge = new Workerd(script, variables, OPTIONS);
    await store(edge);
    await edge.json("/schedule");
    const name = await until(
      async () => (await edge.json<string[]>("/bucket"))[0],
      { everyMs: 100 },
    );
    await verifyBackup(await download(edge, name));
  });
});
