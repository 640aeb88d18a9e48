/**
 * Builds a transport from your own sockets. You provide ordered byte streams,
 * and the link layer adds the handshake, authentication, bounded queues, pings,
 * reconnects and resumable snapshots. Addresses must be `host:port`, unless your
 * sockets have `checkAddress`. See `docs/guides/transports.md`.
 *
 * @example A transport over Unix sockets
 * Give each host its own path. A host locks its data directory before it listens,
 * but two hosts with different directories that start at the same moment could
 * both replace a stale socket file.
 *
 * ```ts
 * import { once } from "node:events";
 * import { lstatSync, rmSync } from "node:fs";
 * import { connect, createServer } from "node:net";
 * import {
 *   createTransport,
 *   DialError,
 *   type SocketFactory,
 *   streamToChannel,
 * } from "@balsa/raft/transports/link";
 *
 * // A killed process leaves its socket file behind, which blocks `listen`.
 * async function removeStaleSocket(path: string): Promise<void> {
 *   if (!lstatSync(path, { throwIfNoEntry: false })?.isSocket()) return;
 *   const probe = connect({ path });
 *   await once(probe, "connect").catch(({ code }) => {
 *     if (code === "ECONNREFUSED") rmSync(path, { force: true });
 *   });
 *   probe.destroy();
 * }
 *
 * export const unixSockets: SocketFactory = {
 *   checkAddress(path) {
 *     if (!path.startsWith("/")) throw new RangeError(`${path} is not absolute`);
 *   },
 *   async dial(path, signal) {
 *     const socket = connect({ path, signal });
 *     await once(socket, "connect").catch(({ code, message }) => {
 *       // Reporting that nothing listens speeds up failover.
 *       const refused = code === "ENOENT" || code === "ECONNREFUSED";
 *       throw new DialError(message, { refused });
 *     });
 *     return streamToChannel(socket, path);
 *   },
 *   async listen(path, { accept }) {
 *     await removeStaleSocket(path);
 *     const server = createServer((socket) =>
 *       accept(streamToChannel(socket, "local"))
 *     );
 *     await once(server.listen({ path, exclusive: true }), "listening");
 *     return { close: async () => void await once(server.close(), "close") };
 *   },
 * };
 *
 * const secret = crypto.randomUUID(); // the same on all hosts
 * const transport = createTransport(unixSockets, { secret });
 * ```
 *
 * @module
 */
import * as z from "zod/mini";
import {
  type OptionShape,
  parseOptions,
  withMethods,
} from "../../src/codec/options.ts";
import type { Transport } from "../../src/contracts/transport.ts";
import type { SocketFactory } from "./channel.ts";
import { LinkTransport } from "./link_transport.ts";
import {
  CONFIGURING,
  LINK_OPTIONS,
  type LinkOptions,
  requireSecret,
  resolveLinkOptions,
} from "./options.ts";

export {
  type ByteChannel,
  DialError,
  type ListenEvents,
  type Listening,
  type RefusalCode,
  type SocketFactory,
} from "./channel.ts";
export { streamToChannel } from "./duplex_channel.ts";
export type { LinkOptions } from "./options.ts";

/** Options of {@linkcode createTransport}. It needs `secret` or `insecure`. */
export interface CustomTransportOptions extends LinkOptions {
  /**
   * Accepts peers without `secret`. Use it only if nobody except the members can
   * connect to your sockets.
   *
   * @default {false}
   */
  readonly insecure?: boolean | undefined;
}

const SOCKETS = z.object({
  sockets: withMethods<SocketFactory>("dial", "listen"),
});
const OPTIONS = z.strictObject(
  { ...LINK_OPTIONS, insecure: z.optional(z.boolean()) } satisfies OptionShape<
    CustomTransportOptions
  >,
);

/**
 * Returns a transport that connects hosts with `sockets`.
 *
 * @example A host that is cut off from all others
 * ```ts
 * import { createTransport } from "@balsa/raft/transports/link";
 *
 * const transport = createTransport({
 *   dial: (address) => Promise.reject(new Error(`No route to ${address}`)),
 *   listen: () => Promise.resolve({ close: () => Promise.resolve() }),
 * }, { insecure: true });
 * ```
 *
 * @throws {TypeError} If `sockets` is missing a method, or if an option is
 * unknown or of the wrong type.
 * @throws {RangeError} If an option is out of range, or if there is neither
 * `secret` nor `insecure`.
 */
export function createTransport(
  sockets: SocketFactory,
  options: CustomTransportOptions,
): Transport {
  parseOptions(CONFIGURING, SOCKETS, { sockets });
  const parsed = parseOptions(CONFIGURING, OPTIONS, options);
  // Sockets with their own address syntax interpret `listen` themselves.
  const config = sockets.checkAddress === undefined
    ? resolveLinkOptions(parsed)
    : {
      ...resolveLinkOptions({ ...parsed, listen: undefined }),
      listen: parsed.listen,
    };
  requireSecret(config, parsed.insecure);
  return new LinkTransport(sockets, config);
}
