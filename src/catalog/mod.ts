/**
 * Named groups that you create and delete at runtime (multi-Raft). The list of
 * groups is replicated, and every host that calls {@linkcode startCatalog}
 * follows it.
 *
 * @example Create a group
 * ```ts
 * import { defineMachine, RaftHost } from "@balsa/raft";
 * import { startCatalog } from "@balsa/raft/catalog";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 * import assert from "node:assert/strict";
 *
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { increment: { run: (state) => ++state.total } },
 * });
 * const host = await RaftHost.start({
 *   deployment: "shop",
 *   address: "host-1:1",
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 * });
 * const catalog = await startCatalog(host, {
 *   members: [host.address], // in production: three or five
 *   newMachine: () => newCounter(),
 * });
 * const orders = await catalog.create("orders");
 * assert.equal(await orders.commands.increment(), 1);
 * assert.equal(catalog.get("orders"), orders);
 * await host.stop();
 * ```
 *
 * @module
 */
export { startCatalog } from "./start.ts";
export type {
  Catalog,
  CatalogChangeOptions,
  CatalogOptions,
  CatalogProblem,
  CreateGroupOptions,
  DeleteGroupOptions,
  NamedGroupOptions,
  StartedGroup,
} from "./types.ts";
