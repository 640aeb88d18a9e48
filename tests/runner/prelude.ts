/**
 * Loaded before the test files that share a process.
 *
 * @module
 */
import process from "node:process";
import { after } from "node:test";

const exit = process.exit.bind(process);

// Deno and Node would report success without running the remaining tests.
process.exit = () => {
  throw new Error("Cannot call process.exit() in a test");
};

// Node would wait forever for a server that a failed test has left open. Its flag
// `--test-force-exit` is no help, because it truncates the report.
if (!("Deno" in globalThis || "Bun" in globalThis)) {
  // deno-lint-ignore balsa/no-top-level-hook
  after(() => void setTimeout(() => exit(), 1_000).unref());
}
