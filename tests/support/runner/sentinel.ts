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

// Deno's `node:test` swallows an error that surfaces between two tests.
const unhandled: unknown[] = [];
if ("Deno" in globalThis) {
  addEventListener(
    "unhandledrejection",
    ({ reason }) => unhandled.push(reason),
  );
  addEventListener("error", ({ error }) => unhandled.push(error));
}

/** Registers the sentinel. Call it after all test files have loaded. */
export function registerSentinel(): void {
  it(SENTINEL, async () => {
    // The delay catches a rejection that the previous test has left behind.
    await delay(100);
    if (unhandled.length > 0) throw unhandled[0];
  });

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
