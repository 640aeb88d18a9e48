/**
 * The contract of storages, as test cases for any test runner.
 *
 * @module
 */
import { StorageFixture, type StorageUnderTest } from "./storage_fixture.ts";
import { ACCESS_CASES } from "./storage_access_cases.ts";
import { DURABILITY_CASES } from "./storage_cases.ts";
import { SNAPSHOT_CASES } from "./storage_snapshot_cases.ts";
import type { TestCase } from "./test_case.ts";

/** The storage under test. */
export interface StorageSuiteOptions {
  /** Creates an empty backing store for one test case. */
  create(): Promise<StorageUnderTest> | StorageUnderTest;
  /**
   * Whether the storage supports snapshots and compaction. If so, their cases
   * are included.
   */
  readonly snapshots: boolean;
}

/**
 * Returns test cases for your own storage. They check the contract in
 * `src/contracts/storage.ts`.
 *
 * @example Run all cases
 * ```ts
 * import { MemoryStorage, storageCases } from "@balsa/raft/testing";
 *
 * const cases = storageCases({
 *   snapshots: true,
 *   create: () => {
 *     let isFailing = false;
 *     let flushes = 0;
 *     const onFlush = () => {
 *       flushes++;
 *       if (!isFailing) return;
 *       isFailing = false;
 *       throw new Error("Cannot flush: the disk is broken");
 *     };
 *     let last = new MemoryStorage({ onFlush });
 *     return {
 *       attach: () => (last = last.attach()),
 *       crash: () => Promise.resolve(void (last = last.crash())),
 *       failNextFlush: () => void (isFailing = true),
 *       damage: (group, index) =>
 *         Promise.resolve(last.damage(group, index)),
 *       fingerprint: () => Promise.resolve(String(flushes)),
 *       dispose: () => Promise.resolve(),
 *     };
 *   },
 * });
 * // With a test runner: for (const { name, run } of cases) test(name, run);
 * for (const { run } of cases) await run();
 * ```
 */
export function storageCases(options: StorageSuiteOptions): TestCase[] {
  const cases = {
    ...DURABILITY_CASES,
    ...ACCESS_CASES,
    ...options.snapshots ? SNAPSHOT_CASES : {},
  };
  return Object.entries(cases).map(([name, body]) => ({
    name,
    async run() {
      const fixture = new StorageFixture(await options.create());
      try {
        await body(fixture);
      } finally {
        await fixture.dispose();
      }
    },
  }));
}
