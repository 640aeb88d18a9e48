/**
 * TCP sockets with `node:net`, for Node and Bun.
 *
 * @module
 */
import { connect, createServer, type Socket } from "node:net";
import {
  type ByteChannel,
  parseAddress,
  type SocketFactory,
} from "../link/channel.ts";
import { streamToChannel } from "../link/duplex_channel.ts";
import { connectOptions } from "../node/names.ts";
import { connected, listenOn, remoteOf } from "../node/sockets.ts";
import type { ListenEvents, Listening } from "../link/channel.ts";

export const nodeSockets: SocketFactory = { dial, listen };

function dial(address: string, signal: AbortSignal): Promise<ByteChannel> {
  const options = { event: "connect", signal, open: toChannel } as const;
  return connected(connect(connectOptions(parseAddress(address))), options);
}

async function listen(
  address: string,
  events: ListenEvents,
): Promise<Listening> {
  const server = createServer((socket) => events.accept(toChannel(socket)));
  return await listenOn(server, parseAddress(address));
}

/** Returns a channel that takes over a connected socket. */
export function toChannel(socket: Socket): ByteChannel {
  // Nagle's algorithm would delay small frames.
  socket.setNoDelay(true);
  return streamToChannel(socket, remoteOf(socket));
}
