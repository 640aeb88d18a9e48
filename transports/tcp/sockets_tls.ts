/**
 * TCP sockets with mutual TLS, for all runtimes.
 *
 * @module
 */
import { parseAddress, type SocketFactory } from "../link/channel.ts";
import { refuse } from "../link/handshake.ts";
import type { HandshakeLimits } from "../link/timing.ts";
import { dialTls, listenTls, type TlsSource } from "../node/tls.ts";
import { toChannel } from "./sockets_node.ts";

/** Returns sockets that use the credentials from `tls`. */
export function tlsSockets(
  tls: TlsSource,
  limits: HandshakeLimits,
): SocketFactory {
  return {
    dial: (address, signal, isUnnamed) =>
      dialTls(
        { ...parseAddress(address), isUnnamed },
        { tls, signal, open: toChannel },
      ),
    listen: (address, { accept, refused }) =>
      listenTls(parseAddress(address), {
        ...limits,
        tls,
        refusal: (refusal) => refuse(refusal).frame,
      }, {
        accept: (socket) => {
          const checkPeer = (address: string) => tls.checkPeer(socket, address);
          accept(Object.assign(toChannel(socket), { checkPeer }));
        },
        refused,
      }),
    credentials: tls,
  };
}
