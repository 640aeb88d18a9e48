/**
 * Imitates a runtime with a fixed seed, such as `deno run --seed`.
 *
 * @module
 */
import { mock } from "node:test";

/**
 * Calls `run` twice, a second apart by `Date.now()`, and returns both results.
 * `crypto.getRandomValues` gives the same values in both calls.
 */
export async function inTwoSeededRuns<T>(
  run: () => T | Promise<T>,
): Promise<[T, T]> {
  let now = Date.now();
  const mocks = [
    mock.method(crypto, "getRandomValues", <A>(array: A) => array),
    mock.method(Date, "now", () => now),
  ];
  try {
    const first = await run();
    now += 1_000;
    return [first, await run()];
  } finally {
    for (const { mock } of mocks) mock.restore();
  }
}
