/**
 * A typed client for a service whose members serve `rpcApp`. It needs only
 * `fetch`, so it runs in browsers, Workers, Deno, Bun and Node.
 *
 * @example
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { connect } from "@balsa/raft/client";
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
 * const counter = connect<typeof newCounter>("http://localhost", {
 *   fetch: app.request,
 * });
 * assertEquals(await counter.commands.add(5), 5);
 * await cluster.stop();
 * ```
 *
 * @module
 */
import * as z from "zod/mini";
import { callback, parseOptions } from "../codec/options.ts";
import type { MachineHooks, StateMachine } from "../contracts/state_machine.ts";
import { systemClock } from "../util/clock.ts";
import {
  type Client,
  type ConnectOptions,
  createHttpClient,
} from "./http_client.ts";

export { isRaftError, RaftError } from "../contracts/errors.ts";
export { HandlerBugError, HandlerError } from "../contracts/named_calls.ts";
export type { RemoteCommandOptions } from "./failover.ts";
export type { Client, ConnectOptions } from "./http_client.ts";

/** The client of the machines that `NewMachine` creates. */
export type ClientFor<NewMachine extends () => unknown> =
  ReturnType<NewMachine> extends
    StateMachine<infer C, infer _R, infer Q, infer _A>
    ? ReturnType<NewMachine> extends MachineHooks<C, infer E> ? Client<C, Q, E>
    : never
    : "Pass the type of your machine: connect<typeof newMachine>(urls)";

const OPTIONS = z.strictObject({
  headers: z.optional(z.unknown()),
  fetch: z.optional(callback()),
});

/**
 * Returns a client. This sends nothing, and the client needs no cleanup.
 *
 * @typeParam NewMachine The type of the result of `defineMachine`. Import it with
 * `import type`, which keeps the handlers out of your bundle.
 * @param urls Where `rpcApp` is mounted: on each member, or behind one load
 * balancer. In a browser, a URL may be relative.
 * @throws {TypeError} If a URL or an option is wrong.
 */
export function connect<NewMachine extends () => unknown>(
  urls: string | URL | readonly (string | URL)[],
  options: ConnectOptions = {},
): ClientFor<NewMachine> {
  parseOptions("Cannot connect", OPTIONS, options);
  const addresses = [urls].flat().map((url) => {
    // `Request` resolves a relative URL exactly as `fetch` would.
    const address = url ? new Request(url).url : "";
    if (/^https?:[^?#]+$/.test(address)) return address.replace(/\/$/, "");
    throw new TypeError(
      `Cannot connect to "${url}": expected an HTTP or HTTPS URL without a query`,
    );
  });
  if (addresses.length === 0) {
    throw new TypeError("Cannot connect: expected at least one URL");
  }
  // The members check the calls at run time.
  return createHttpClient(addresses, options, systemClock()) as never;
}
