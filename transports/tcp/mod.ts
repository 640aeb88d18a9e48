/**
 * A transport over TCP. It uses `Deno.connect` and `Deno.listen` on Deno, and
 * `node:net` on Node and Bun.
 *
 * Each host sends only on connections that it has opened itself. It receives on
 * connections from other hosts. A handshake compares the protocol versions, the
 * deployments and the addresses. The options `tls` and `secret` each turn on
 * encryption and authentication. Without either, the transport listens only on a
 * loopback address and admits only the same account, unless `insecure` is set.
 *
 * @example
 * ```ts
 * import { TcpTransport } from "@balsa/raft/transports/tcp";
 *
 * const transport = new TcpTransport();
 * ```
 *
 * @module
 */
import { parseOptions } from "../../src/codec/options.ts";
import type { Transport } from "../../src/contracts/transport.ts";
import { LinkTransport } from "../link/link_transport.ts";
import {
  type ExposureOptions,
  isLocalOnly,
  refuseExposed,
  resolveLocalOptions,
} from "../node/exposure.ts";
import { findIps } from "../node/names.ts";
import { type TlsOptions, TlsSource } from "../node/tls.ts";
import { TCP_OPTIONS } from "./options.ts";
import { denoSockets } from "./sockets_deno.ts";
import { nodeSockets } from "./sockets_node.ts";
import { tlsSockets } from "./sockets_tls.ts";
import type { SocketFactory } from "../link/channel.ts";
import {
  CONFIGURING,
  type LinkConfig,
  type LinkOptions,
} from "../link/options.ts";

export {
  type TlsCredentials,
  TlsCredentialsError,
} from "../node/credentials.ts";
export type { LinkOptions } from "../link/options.ts";
export type { TlsOptions } from "../node/tls.ts";
export type { ExposureOptions } from "../node/exposure.ts";

/** Options of a {@linkcode TcpTransport}. All have defaults. */
export interface TcpTransportOptions
  extends LinkOptions, TlsOptions, ExposureOptions {}

/**
 * The sockets of the runtime. All other code of the transport is the same on
 * every runtime.
 */
const runtimeSockets: SocketFactory = "Deno" in globalThis
  ? denoSockets
  : nodeSockets;

/** The sockets of a transport that has only the secret of its account. */
const localSockets: SocketFactory = {
  ...runtimeSockets,
  checkExposure: refuseExposed,
};

/** Chooses the sockets. Checks the credentials, if there are any. */
function chooseSockets(
  options: TcpTransportOptions,
  config: LinkConfig,
): SocketFactory {
  const tls = TlsSource.from(options);
  if (tls === undefined) {
    return isLocalOnly(options) ? localSockets : runtimeSockets;
  }
  return tlsSockets(tls, config);
}

/**
 * Connects members over TCP on Deno, Bun and Node, and reconnects
 * automatically. Addresses have the form `host:port`.
 *
 * Pass one to `RaftHost.start`, which starts it. `startMember` creates its own
 * from the options `secret` and `tcp`.
 *
 * Set `secret` (at least 32 random bytes) or `tls` to authenticate the members
 * and encrypt their traffic. Without either, the transport starts only on a
 * loopback address and admits only processes of the same account, unless you
 * set `insecure`. `tls` needs `secret` or `memberNames`.
 *
 * See `docs/guides/transports.md` and `docs/deployment/security.md`.
 *
 * @example Listen on all interfaces, as in a container
 * ```ts
 * import { TcpTransport } from "@balsa/raft/transports/tcp";
 *
 * // In production, give all members the output of `openssl rand -hex 32`.
 * const secret = crypto.randomUUID();
 * const transport = new TcpTransport({ secret, listen: "0.0.0.0:7000" });
 * ```
 */
export class TcpTransport extends LinkTransport {
  /** Finds the hosts behind a DNS name. */
  declare readonly resolve: NonNullable<Transport["resolve"]>;

  /**
   * Creates a transport. It does not listen before `start`.
   *
   * @throws {TypeError} If an option is unknown or of the wrong type.
   * @throws {RangeError} If an option is out of range.
   */
  constructor(options: TcpTransportOptions = {}) {
    const parsed = parseOptions(CONFIGURING, TCP_OPTIONS, options);
    const config = resolveLocalOptions(parsed);
    super(chooseSockets(parsed, config), config, findIps);
  }
}
