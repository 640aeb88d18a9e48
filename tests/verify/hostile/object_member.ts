/**
 * Runs a member in a Durable Object on workerd.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import process from "node:process";
import { freePorts } from "../../support/ports.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { startMiniflare } from "../../support/e2e/miniflare.ts";
import type { Witness } from "./hostile.ts";

/** Starts a witness that waits until a cluster adds it. */
export async function startObject(
  id: number,
  secret: string,
): Promise<Witness> {
  const [port = 0] = await freePorts(1);
  const address = `ws://127.0.0.1:${port}/raft`;
  const miniflare = startMiniflare({
    modules: true,
    script: await bundleWorker(new URL("./object_worker.ts", import.meta.url)),
    compatibilityDate: "2026-01-01",
    host: "127.0.0.1",
    port,
    bindings: { address, id, secret },
    durableObjects: { MEMBER: { className: "Member", useSQLite: true } },
    // workerd prints a stack trace for each broken connection.
    handleStructuredLogs() {},
  });
  const url = await miniflare.ready;
  const number = (program: string, ...args: string[]) =>
    Number(execFileSync(program, args, { encoding: "utf8" }));
  const pid = number("pgrep", "-P", `${process.pid}`, "workerd");
  return {
    address,
    async metrics() {
      const bytes = 1_024 * number("ps", "-o", "rss=", "-p", `${pid}`);
      const text = await (await fetch(url)).text();
      return `${text}\nprocess_resident_memory_bytes ${bytes}\n`;
    },
    stop: () => miniflare.dispose(),
  };
}
