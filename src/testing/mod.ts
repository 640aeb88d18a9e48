/**
 * Tools for the tests of your program.
 *
 * - {@linkcode startTestCluster} runs a cluster in one process, with a clock that
 *   the test controls. It is built from {@linkcode MemoryStorage} and
 *   {@linkcode MemoryNetwork}, which need no disks and sockets.
 * - {@linkcode checkRelease} checks a new release against a backup.
 * - {@linkcode machineCases}, {@linkcode storageCases} and
 *   {@linkcode transportCases} return the rules of a contract as test cases. Run
 *   them on your own implementation with any test runner.
 *
 * To search for bugs under random faults, use `@balsa/raft/simulator`.
 *
 * @example The state survives a failover
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { startTestCluster } from "@balsa/raft/testing";
 * import assert from "node:assert/strict";
 *
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { increment: { run: (state) => ++state.total } },
 * });
 * await using cluster = await startTestCluster(newCounter);
 * const first = await cluster.leader();
 * await first.commands.increment();
 * await cluster.crash(first.id);
 * const second = await cluster.leader();
 * assert.equal(await second.commands.increment(), 2);
 * ```
 *
 * @module
 */

// A cluster in memory
export {
  startTestCluster,
  type TestCluster,
  type TestClusterOptions,
} from "./test_cluster.ts";
export {
  type CrashOptions,
  MemoryStorage,
  type MemoryStorageOptions,
} from "../../storage/memory.ts";
export {
  MemoryNetwork,
  type MemoryNetworkOptions,
  type MemoryTransportOptions,
} from "../../transports/memory.ts";

// Releases
export { checkRelease } from "./check_release.ts";

// Contract suites
export {
  machineCases,
  type MachineSuiteOptions,
} from "./suites/machine_suite.ts";
export {
  storageCases,
  type StorageSuiteOptions,
} from "./suites/storage_suite.ts";
export type { StorageUnderTest } from "./suites/storage_fixture.ts";
export { transportCases } from "./suites/transport_suite.ts";
export type {
  RawPeer,
  TransportSetup,
  TransportSuiteOptions,
} from "./suites/transport_host.ts";
export type { TestCase } from "./suites/test_case.ts";
