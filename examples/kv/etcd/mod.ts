/**
 * Serves etcd's v3 API on a group of a `KvMachine`.
 *
 * @module
 */
export type { PortTlsOptions, ServerCertificate } from "../http/tls.ts";
export type { ApiOptions } from "./api.ts";
export type { AuthOptions } from "./auth.ts";
export { MAX_ENTRY_BYTES, REQUEST_LIMIT } from "./limits.ts";
export { EtcdServer, type EtcdServerOptions } from "./server.ts";
export type { KvGroup, StoreOptions } from "./store.ts";
