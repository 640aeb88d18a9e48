/** Bundling this module creates a second copy of the package. */
export * from "@balsa/raft";
export { startCatalog } from "@balsa/raft/catalog";
export { KvMachine } from "@balsa/raft/machines/kv";
export { RaftMetrics } from "@balsa/raft/metrics";
export { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
