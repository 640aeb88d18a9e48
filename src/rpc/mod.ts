/**
 * Serves a machine from `defineMachine` over HTTP, for `@balsa/raft/client` and
 * for anything that can send JSON.
 *
 * @example
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { rpcApp } from "@balsa/raft/rpc";
 * import { startTestCluster } from "@balsa/raft/testing";
 * import assert from "node:assert/strict";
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
 * const response = await app.request("/v1", {
 *   method: "POST",
 *   headers: { "content-type": "application/json" },
 *   body: JSON.stringify({ name: "add", input: 5 }),
 * });
 * assert.equal((await response.json()).value, 5);
 * await cluster.stop();
 * ```
 *
 * @module
 */
import { type Context, Hono } from "hono";
import { RaftError } from "../contracts/errors.ts";
import type { DefinedGroup, GroupOf } from "../host/raft_group.ts";
import type { RaftHost } from "../host/raft_host.ts";
import { respondToError } from "./server/bodies.ts";
import { NodeConnections } from "./server/node_connections.ts";
import { describeRoutes } from "./server/openapi.ts";
import { ROUTE } from "./protocol.ts";
import type { NamedRpcOptions, RpcOptions } from "./server/call_authorizer.ts";
import { RpcServer } from "./server/server.ts";

export type {
  NamedRpcOptions,
  RpcCall,
  RpcOptions,
} from "./server/call_authorizer.ts";

/**
 * A Hono app with untyped routes.
 *
 * @internal
 */
type HonoApp = Hono;

/**
 * The names of a member's commands and queries.
 *
 * @internal
 */
type CallNameOf<Member> = Member extends { commands: infer C; queries: infer Q }
  ? keyof (C & Q) & string
  : never;

/**
 * Creates a Hono app that serves a member's commands, queries and change feed
 * to `connect` and other HTTP clients. Mount it on every member.
 *
 * - `POST /v1` takes `{ name, input }` as JSON of up to 1 MiB, and responds with
 *   `{ value }` or `{ error }`. It also takes several calls, and live queries.
 * - `GET /v1` streams the change feed as server-sent events.
 * - `GET /openapi.json` describes the exposed calls, and needs no credentials.
 *
 * The app has no CORS headers or per-caller rate limits, so add middleware if
 * you need them. See `docs/guides/clients.md`.
 *
 * @typeParam Member The member's type, which determines the names that `expose`
 * accepts.
 * @typeParam App Your `Hono` type. Set it only if your program and Balsa use
 * different copies of Hono, which can happen with JSR.
 * @param member A member whose machine comes from `defineMachine`.
 * @param options `expose` lists the names that clients may call, and `"$watch"`
 * for the feed. `authorize` returns the identity that handlers see as
 * `ctx.caller`; anything but a non-empty string denies the request.
 * @returns An app to mount under any path, or to serve through its `fetch`. It
 * needs no cleanup.
 * @throws {TypeError | RangeError} If an exposed name is unknown, takes input
 * without a schema or is one that JavaScript calls implicitly, such as `then` or
 * `valueOf`. Also if the member runs in another thread.
 *
 * @example Expose a command to known users
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { rpcApp } from "@balsa/raft/rpc";
 * import { startTestCluster } from "@balsa/raft/testing";
 * import { Hono } from "hono";
 *
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { increment: { run: (state) => ++state.total } },
 * });
 * await using cluster = await startTestCluster(newCounter);
 *
 * const users = new Map([["Bearer 0123", "ada"]]);
 * const rpc = rpcApp(cluster.member(1), {
 *   expose: ["increment"],
 *   authorize: ({ request }) =>
 *     users.get(request.headers.get("authorization") ?? ""),
 * });
 * const app = new Hono().route("/rpc", rpc);
 * ```
 */
export function rpcApp<
  Member extends Pick<
    DefinedGroup<unknown, unknown, unknown, unknown>,
    "commands" | "queries" | "status"
  >,
  App extends { fetch(request: Request): unknown } = HonoApp,
>(
  member: Member,
  options: RpcOptions<
    NoInfer<keyof (Member["commands"] & Member["queries"]) & string>
  >,
): NoInfer<App>;
/**
 * Creates a Hono app that serves all named groups of a host's catalog. Each group
 * has the routes of a single member under `/NAME`, with the name URL-encoded.
 *
 * A call fails with `unknownGroup` once a quorum has confirmed that the name does
 * not exist. If a restore replaces a group, its clients continue on the new one.
 *
 * See `docs/guides/multi-raft.md`.
 *
 * @typeParam Machine Inferred from `newMachine`. It determines the names that
 * `expose` accepts.
 * @typeParam App Your `Hono` type, as for a member.
 * @param host The host that you pass to `startCatalog`. Until the catalog has
 * started, calls fail with a retryable error.
 * @param options As for a member, plus the groups' `newMachine`. `authorize` also
 * receives the name of the `group`.
 * @returns An app to mount under any path. It needs no cleanup.
 * @throws {TypeError | RangeError} If an option is invalid, as for a member.
 */
export function rpcApp<
  Machine,
  App extends { fetch(request: Request): unknown } = HonoApp,
>(
  host: RaftHost,
  options: NamedRpcOptions<
    Machine,
    NoInfer<CallNameOf<GroupOf<() => Machine>>>
  >,
): NoInfer<App>;
export function rpcApp(source: object, options: object): HonoApp {
  const server = new RpcServer(source, options as RpcOptions); // It checks both.
  let document: object | undefined;
  const connections = new NodeConnections();
  const serve = (respond: (c: Context) => Promise<Response>) => (c: Context) =>
    // `@hono/node-server` provides this.
    c.env?.incoming?.push === undefined
      ? respond(c)
      : connections.serve(c.env.incoming, () => respond(c));
  const base = server.isNamed ? "/:group" : "";
  return new Hono()
    .post(
      base + ROUTE,
      serve(({ req }) => server.call(req, undefined, req.param("group"))),
    )
    .get(
      base + ROUTE,
      serve(({ req }) => server.watch(req.raw, undefined, req.param("group"))),
    )
    .on(
      ["GET", "POST"],
      `${base}/:version{v[0-9]+}`,
      serve(() => server.runBeforeAuthorization(refuseVersion)),
    )
    .get(
      `${base}/openapi.json`,
      serve((c) =>
        server.runBeforeAuthorization(() => {
          document ??= describeRoutes(server.exposed);
          const url = c.req.path.replace(/\/openapi\.json$/, "") || "/";
          return c.json({ ...document, servers: [{ url }] });
        })
      ),
    );
}

/** A client treats this error like an unknown name: it asks each member once. */
function refuseVersion(): Response {
  const message =
    `Cannot serve this version of the protocol: the member supports only ${ROUTE}. Reload or update the client, or upgrade the members`;
  return respondToError(
    new RaftError("unsupportedProtocol", message),
    "notAppended",
  );
}
