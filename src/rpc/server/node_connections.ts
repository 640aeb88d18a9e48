/**
 * Limits the requests in progress on one `node:http` connection. Unlike the
 * servers of Deno and Bun, `node:http` starts all pipelined requests at once.
 *
 * @module
 */
import { limitChunks, type NodeRequest } from "../../http/body_reader.ts";
import { addCount } from "../../util/maps.ts";
import { type PausableSocket, ReadPause } from "../../util/read_pause.ts";
import { sleep } from "../../util/timers.ts";

export const MAX_PIPELINED = 100;

/** The `server` of an accepted socket. */
interface SocketServer {
  on(event: "connection", listener: (socket: PausableSocket) => void): unknown;
}

export class NodeConnections {
  readonly #servers = new WeakSet<SocketServer>();
  readonly #pause = new ReadPause(sleep);
  readonly #activeCounts = new Map<NodeRequest["socket"], number>();

  /**
   * Serves a request, or closes its connection if too many are in progress
   * there.
   */
  async serve(
    request: NodeRequest & { destroy(): unknown },
    respond: () => Promise<Response>,
  ): Promise<Response> {
    const { socket } = request;
    this.#track(Reflect.get(socket, "server"));
    if ((this.#activeCounts.get(socket) ?? 0) >= MAX_PIPELINED) {
      socket.destroy();
      // Otherwise, `node:http` destroys it later with a costly stack trace.
      request.destroy();
      void this.#pause.begin();
      return new Response(null, { status: 503 });
    }
    limitChunks(request);
    addCount(this.#activeCounts, socket, 1);
    try {
      return await respond();
    } finally {
      addCount(this.#activeCounts, socket, -1);
    }
  }

  /**
   * Tracks all new connections, so that a read pause also covers those that
   * have not sent a request yet.
   */
  #track(server: SocketServer | undefined): void {
    if (!server || this.#servers.has(server)) return;
    this.#servers.add(server);
    server.on("connection", (socket) => this.#pause.add(socket));
  }
}
