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
 * const counter = connect<typeof newCounter>("http://localhost", {
 *   fetch: app.request,
 * });
 * assert.equal(await counter.commands.add(5), 5);
 * await cluster.stop();
 * ```
 *
 * @module
 */
import * as z from "zod/mini";
import { withoutTrailingComma } from "../../codec/kinds/list.ts";
import { parseBaseUrl } from "../../codec/kinds/url.ts";
import { callback, parseOptions } from "../../codec/options.ts";
import type {
  MachineHooks,
  StateMachine,
} from "../../contracts/state_machine.ts";
import { SystemClock } from "../../util/clock.ts";
import { REAL_TIME, WERE_FAKE } from "../../util/real_time.ts";
import { createFetch, trackConnection } from "./connections.ts";
import type { ConnectOptions } from "./http.ts";
import { type Client, createHttpClient } from "./client.ts";
import { findPools } from "./stream_pools.ts";

export {
  type InputIssue,
  isRaftError,
  RaftError,
} from "../../contracts/errors.ts";
export { HandlerBugError, HandlerError } from "../../contracts/named_calls.ts";
export type { RemoteCommandOptions } from "./client_calls.ts";
export type { ConnectOptions } from "./http.ts";
export type { Client } from "./client.ts";

/** The client of the machines that `NewMachine` creates. */
export type ClientFor<NewMachine extends () => unknown> =
  ReturnType<NewMachine> extends
    StateMachine<infer C, infer _R, infer Q, infer _A>
    ? ReturnType<NewMachine> extends MachineHooks<C, infer E> ? Client<C, Q, E>
    : never
    : "Pass the type of your machine: connect<typeof newMachine>(urls)";

const OPTIONS = z.strictObject({
  headers: z.optional(z.custom<ConnectOptions["headers"]>()),
  fetch: z.optional(callback<ConnectOptions["fetch"]>()),
});

/**
 * Creates a typed client for a service whose members serve `rpcApp`. It needs
 * only web standards, so it also runs in browsers and Workers.
 *
 * A call retries and fails over until its `timeoutMs`, 10 seconds by default, or
 * until every member has refused it. A command takes effect at most once. Calls
 * that are made together share a request, but succeed or fail independently.
 *
 * A failed call rejects with a {@linkcode HandlerError},
 * {@linkcode HandlerBugError} or {@linkcode RaftError}, or with the reason of
 * its `signal`. After an abort or the `outcome` `unknown`, the command may have
 * taken effect or still may, so repeat it only if it had an `idempotencyKey`.
 * A failure in your own environment, such as a missing permission or a `headers`
 * function that throws, is not a `RaftError` and is not retried.
 *
 * The platform must have `fetch` with streaming responses, `Request`,
 * `AbortSignal`, `TextEncoder`, `TextDecoder`, `String.prototype.isWellFormed`,
 * the hex and Base64 methods of `Uint8Array`, and `crypto.getRandomValues`. Deno
 * needs `--allow-net`.
 *
 * See `docs/guides/clients.md` and `docs/reference/rpc.md`.
 *
 * @typeParam NewMachine The type of the function that `defineMachine` returns,
 * which you must specify. Use `import type` to keep the handlers out of your
 * bundle.
 * @param urls Where `rpcApp` is mounted: one URL per member, or that of a load
 * balancer. In a browser, a URL may be relative.
 * @param options `headers` for authentication, and a custom `fetch`.
 * @returns A client with `commands`, `queries`, `live` and `watch`. It sends nothing
 * until the first call, and needs no cleanup.
 * @throws {TypeError} If a URL or an option is invalid, or if a required web
 * API is missing.
 *
 * @example Count each visit only once
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { connect } from "@balsa/raft/client";
 *
 * // In a real client: import type { newCounter } from "./machine.ts";
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { increment: { run: (state) => ++state.total } },
 * });
 *
 * const counter = connect<typeof newCounter>(
 *   ["https://a.example/rpc", "https://b.example/rpc", "https://c.example/rpc"],
 *   { headers: { authorization: "Bearer 0123" } },
 * );
 * const countVisit = (visitId: string): Promise<number> =>
 *   counter.commands.increment(undefined, { idempotencyKey: visitId });
 * ```
 */
export function connect<NewMachine extends () => unknown>(
  urls: string | URL | readonly (string | URL)[],
  options: ConnectOptions = {},
): ClientFor<NewMachine> {
  const { fetch, headers } = parseOptions("Cannot connect", OPTIONS, options);
  checkPlatform();
  const addresses = withoutTrailingComma([urls].flat()).map((url) => {
    // In a browser, the URL may be relative to the page.
    const address = url && parseBaseUrl(url, (text) => new Request(text).url);
    if (address) return address;
    throw new TypeError(
      `Cannot connect to "${url}": the URL must use HTTP or HTTPS, and have no query`,
    );
  });
  if (addresses.length === 0) {
    throw new TypeError("Cannot connect: the list of URLs is empty");
  }
  // A Worker cancels the I/O of an incoming request when that request ends. So
  // only calls from the same incoming request may share an outgoing one.
  // Without real timers, a later task might never come.
  const scope = "WebSocketPair" in globalThis || WERE_FAKE
    ? "microtask"
    : "task";
  // The members check the calls at run time.
  return createHttpClient({
    addresses,
    clock: new SystemClock(WERE_FAKE ? globalThis : REAL_TIME),
    fetch: fetch ?? createFetch(),
    findPools: () => findPools(addresses, fetch !== undefined),
    headers,
    sharing: fetch === undefined ? scope : "none",
    trackConnection: fetch === undefined ? trackConnection : undefined,
  }) as never;
}

/** A missing API would otherwise fail each attempt, and look like an outage. */
function checkPlatform(): void {
  const apis = {
    "AbortSignal.throwIfAborted": globalThis.AbortSignal?.prototype
      .throwIfAborted,
    "crypto.getRandomValues": globalThis.crypto?.getRandomValues,
    Request: globalThis.Request,
    "String.isWellFormed": String.prototype.isWellFormed,
    TextDecoder: globalThis.TextDecoder,
  };
  for (const [name, api] of Object.entries(apis)) {
    if (!api) {
      throw new TypeError(
        `Cannot connect: this platform does not support ${name}`,
      );
    }
  }
}
