import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { withLimit } from "../../../../contrib/etcd/util/pause.ts";

const isNode = !("Deno" in globalThis) && !("Bun" in globalThis);

function waitForAbort(signal: AbortSignal): Promise<string> {
  return new Promise((resolve) => {
    signal.addEventListener("abort", () => resolve(`${signal.reason}`));
  });
}

describe("withLimit()", () => {
  it("aborts after the timeout, even across a garbage collection", async () => {
    const reason = await withLimit(10, new AbortController().signal, (end) => {
      const aborted = waitForAbort(end);
      if (isNode) {
        setFlagsFromString("--expose-gc");
        runInNewContext("gc")();
      }
      return aborted;
    });
    assertEquals(reason, "Error: The time limit has passed");
  });

  it("aborts when the given signal aborts", async () => {
    const leaving = new AbortController();
    const aborted = withLimit(60_000, leaving.signal, waitForAbort);
    leaving.abort("enough");
    assertEquals(await aborted, "enough");
  });
});
