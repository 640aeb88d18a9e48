/** A peer of the TCP transport that sends raw bytes. */
import type { RawPeer } from "../../../../src/testing/suites/transport_host.ts";
import {
  encodeControlFrame,
  FRAME_KIND,
  PROTOCOL_VERSIONS,
} from "../../../../src/codec/wire.ts";
import { RawSocket } from "../../raw_sockets.ts";

/** Returns the hello of a correct peer. */
export function encodeHello(peer: Omit<RawPeer, "bytes">): Uint8Array {
  return encodeControlFrame("hello", {
    protocol: "balsa",
    versions: PROTOCOL_VERSIONS,
    deployment: peer.deployment,
    address: peer.from,
    clientAddress: null,
    storageId: null,
    target: peer.target,
    purpose: "messages",
  });
}

/** Connects and completes the handshake. Rejects if the host refuses it. */
export async function completeHandshake(
  peer: Omit<RawPeer, "bytes">,
): Promise<RawSocket> {
  const socket = await RawSocket.open(peer.target);
  socket.write(encodeHello(peer));
  const response = await socket.read(5);
  if (response[4] === FRAME_KIND.accept) return socket;
  await socket.destroy();
  throw new Error(
    `Cannot complete the handshake: the response is a frame of kind ${
      response[4]
    }`,
  );
}
