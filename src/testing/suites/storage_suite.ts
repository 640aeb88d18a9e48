/**
 * The contract of storages, as test cases for any test runner.
 *
 * @module
 */
import { ENGINE_CASES } from "./engine_cases.ts";
import { EngineFixture, type EngineUnderTest } from "./engine_fixture.ts";
import { StorageFixture, type StorageUnderTest } from "./storage_fixture.ts";
import { ACCESS_CASES, LOCK_CASES } from "./storage_access_cases.ts";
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
 * To test an `OrderedKv`, pass only `engine`. It creates an empty database for
 * one case, and returns the functions `open` and, optionally, `crash` and
 * `dispose`. The cases then check the engine itself, and `KvStorage` on top of
 * it. See `docs/guides/storage.md`.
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
export function storageCases(
  options: StorageSuiteOptions | {
    engine(): Promise<EngineUnderTest> | EngineUnderTest;
  },
): TestCase[] {
  const common = { ...DURABILITY_CASES, ...ACCESS_CASES };
  if ("engine" in options) {
    const create = async () => new EngineFixture(await options.engine());
    return [
      ...bindCases(ENGINE_CASES, create),
      ...bindCases(
        { ...common, ...SNAPSHOT_CASES },
        async () => new StorageFixture(await create()),
      ),
    ];
  }
  return bindCases(
    { ...common, ...LOCK_CASES, ...options.snapshots ? SNAPSHOT_CASES : {} },
    async () => new StorageFixture(await options.create()),
  );
}

function bindCases<Fixture extends { dispose(): Promise<void> }>(
  cases: Readonly<Record<string, (fixture: Fixture) => Promise<void>>>,
  create: () => Promise<Fixture>,
): TestCase[] {
  return Object.entries(cases).map(([name, body]) => ({
    name,
    async run() {
      const fixture = await create();
      try {
        await body(fixture);
      } finally {
        await fixture.dispose();
      }
    },
  }));
}
