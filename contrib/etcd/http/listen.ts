/**
 * A port for clients: the library's listener, with TLS.
 *
 * @module
 */
import {
  type FetchHandler,
  type HttpServer,
  type ListenerOptions,
  startListener,
} from "../internal.ts";
import { type PortTlsOptions, TlsHandshakes } from "./tls.ts";

export type {
  FetchHandler,
  HttpServer,
  RequestEnv,
  UpgradeHandler,
} from "../internal.ts";

/** Options of {@linkcode listen}. */
export type HttpOptions = PortTlsOptions & Omit<ListenerOptions, "handshakes">;

/**
 * Starts a server. Rejects if it cannot listen on the address, or cannot use
 * the TLS settings.
 */
export async function listen(
  where: HttpServer["address"],
  fetch: FetchHandler,
  { clientCa, tls, ...options }: HttpOptions = {},
): Promise<HttpServer> {
  if (clientCa !== undefined && tls === undefined) {
    throw new RangeError(
      "Cannot check client certificates: `tls` is missing, expected the certificate of the server",
    );
  }
  return await startListener(where, fetch, {
    ...options,
    handshakes: tls && new TlsHandshakes(tls, clientCa),
  });
}
