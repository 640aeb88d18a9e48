/**
 * Serves etcd's v3 API from a group that runs a `KvMachine`.
 *
 * @example Accept etcd clients in your own program
 * ```ts
 * import { EtcdServer } from "@balsa/kv/etcd";
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { startMember } from "@balsa/raft/member";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 *
 * const machine = new KvMachine();
 * await using group = await startMember({
 *   id: 1,
 *   members: ["host-1:1"],
 *   machine,
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 * });
 * const address = { host: "127.0.0.1", port: 0 }; // in production: port 2379
 * const server = await EtcdServer.listen({ group, machine, ...address });
 * console.log(`etcdctl --endpoints 127.0.0.1:${server.port} put greeting hello`);
 * await server.close();
 * ```
 *
 * @module
 */
export type { PortTlsOptions, ServerCertificate } from "../http/tls.ts";
export type { ApiOptions } from "./api.ts";
export type { AuthOptions } from "./auth.ts";
export { MAX_ENTRY_BYTES, REQUEST_LIMIT } from "./limits.ts";
export { EtcdServer, type EtcdServerOptions } from "./server.ts";
export type { KvGroup, StoreOptions } from "./store.ts";
