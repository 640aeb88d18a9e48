/**
 * Serves a machine from `defineMachine` over HTTP, for `@balsa/raft/client` and
 * for anything that can send JSON.
 *
 * @example
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { rpcApp } from "@balsa/raft/rpc";
 * import { startTestCluster } from "@balsa/raft/testing";
 * import { assertEquals } from "@std/assert";
 * import * as z from "zod";
 *
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
 * });
 * const cluster = await startTestCluster(newCounter);
 * const app = rpcApp(cluster.member(1), {
 *   expose: ["add"],
 *   authorize: () => "anyone",
 * });
 *
 * const response = await app.request("/commands/add", {
 *   method: "POST",
 *   headers: { "content-type": "application/json" },
 *   body: JSON.stringify({ input: 5 }),
 * });
 * assertEquals((await response.json()).value, 5);
 * await cluster.stop();
 * ```
 *
 * @module
 */
import { Hono } from "hono";
import type { AnyGroup } from "../host/raft_group.ts";
import { describeRoutes } from "./openapi.ts";
import { type RpcOptions, RpcServer } from "./server.ts";

export type { RpcCall, RpcOptions } from "./server.ts";

/**
 * A Hono app with untyped routes.
 *
 * @internal
 */
type HonoApp = Hono;

/**
 * Creates a Hono app with the routes `POST /commands/NAME`, `POST /queries/NAME`,
 * `GET /watch` and `GET /openapi.json`. Mount it on each member. It needs no
 * cleanup.
 *
 * @typeParam App Your `Hono` type, if it comes from another copy of Hono.
 * @throws {TypeError | RangeError} If an exposed name is unknown or takes input
 * without a schema, or if the member runs in another thread.
 */
export function rpcApp<
  Member extends Pick<AnyGroup, "commands" | "queries" | "status">,
  App extends { fetch(request: Request): unknown } = HonoApp,
>(
  member: Member,
  options: RpcOptions<
    NoInfer<keyof (Member["commands"] & Member["queries"]) & string>
  >,
): NoInfer<App>;
export function rpcApp(member: object, options: RpcOptions): HonoApp {
  const server = new RpcServer(member as AnyGroup, options); // It checks this.
  let document: object | undefined;
  return new Hono()
    .post(
      "/commands/:name",
      ({ req }) => server.call(req.raw, "command", req.param("name")),
    )
    .post(
      "/queries/:name",
      ({ req }) => server.call(req.raw, "query", req.param("name")),
    )
    .get("/watch", ({ req }) => server.watch(req.raw))
    .get("/openapi.json", (c) => {
      document ??= describeRoutes(server.exposed);
      const url = c.req.path.replace(/\/openapi\.json$/, "") || "/";
      return c.json({ ...document, servers: [{ url }] });
    });
}
