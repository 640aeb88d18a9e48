/**
 * The last test of every batch. A run that does not reach it fails, because the
 * runtimes report success after `describe.only`, `exit(0)` and some load errors.
 *
 * @module
 */
import process from "node:process";
import { after, it } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { SENTINEL } from "./report.ts";

/** Registers the sentinel. Call it after all test files have loaded. */
export function registerSentinel(): void {
  // The delay catches a rejection that the previous test has left behind.
  it(SENTINEL, () => delay(100));

  // Node would wait forever for a server that a failed test has left open. Its
  // flag `--test-force-exit` is no help, because it truncates the report.
  if (!("Deno" in globalThis || "Bun" in globalThis)) {
    after(() => void setTimeout(() => process.exit(), 1_000).unref());
  }
}

/** Reports a load error as a failed test, since Deno would swallow it. */
export function reportLoadError(error: unknown): void {
  it("loads the test file", () => Promise.reject(error));
}
