/**
 * Metrics for Prometheus, and traces for OpenTelemetry. `docs/reference/metrics.md` lists
 * the metrics.
 *
 * @example A member with metrics
 * ```ts
 * import { defineMachine, RaftHost } from "@balsa/raft";
 * import { RaftMetrics } from "@balsa/raft/metrics";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 * import assert from "node:assert/strict";
 * import * as z from "zod";
 *
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
 *   queries: { total: (state) => state.total },
 * });
 * const metrics = new RaftMetrics();
 * // `startMember` has the option `metrics`, too.
 * const host = await RaftHost.start({
 *   deployment: "example",
 *   address: "host-1:1",
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 *   metrics,
 * });
 * const group = await host.startGroup({
 *   group: 1,
 *   id: 1,
 *   members: [{ id: 1, address: host.address }],
 *   machine: newCounter(),
 * });
 * await group.commands.add(20);
 *
 * // Return this from the route `/metrics` of your server.
 * const response = new Response(metrics.text(), {
 *   headers: { "content-type": "text/plain; version=0.0.4" },
 * });
 * const lines = (await response.text()).split("\n");
 * assert.ok(lines.includes('balsa_raft_role{group="1",role="leader"} 1'));
 * await host.stop();
 * ```
 *
 * @module
 */
export { RaftMetrics, type RaftMetricsOptions } from "./raft_metrics.ts";
