/**
 * The contracts of storages, transports and state machines as test cases. Run
 * them on your own implementation with any test runner.
 *
 * @module
 */
export {
  type MachineCase,
  machineCases,
  type MachineSuiteOptions,
} from "./suites/machine_suite.ts";
export {
  type StorageCase,
  storageCases,
  type StorageSuiteOptions,
} from "./suites/storage_suite.ts";
export type { StorageUnderTest } from "./suites/storage_bench.ts";
export {
  type TransportCase,
  transportCases,
} from "./suites/transport_suite.ts";
export type {
  RawPeer,
  TransportSetup,
  TransportSuiteOptions,
} from "./suites/transport_host.ts";
export type {
  CommittedCommand,
  Schema,
  SnapshotSource,
  StateMachine,
} from "../contracts/state_machine.ts";
export type { Flavor, LogIndex, Term } from "../core/types.ts";
