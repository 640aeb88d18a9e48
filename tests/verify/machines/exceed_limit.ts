/**
 * Makes a call that is too large, on any runtime.
 *
 * @module
 */
import { startTestCluster } from "../../../src/testing/mod.ts";
import { newBlog } from "../../support/machines/define/blog.ts";

/** Returns the error's message, which says how far the call got. */
export async function exceedLimit(): Promise<string> {
  const limits = { timeoutMs: 60_000 };
  const cluster = await startTestCluster(newBlog, { size: 1, limits });
  return await cluster.member(1).commands.write([0, 7_000]).then(String, String)
    .finally(() => cluster.stop());
}
