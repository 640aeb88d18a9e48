/**
 * Bounds what one connection of `node:http` can have in progress. Unlike the
 * servers of Deno and Bun, it starts all pipelined requests at once.
 *
 * @module
 */
import { limitChunks, type NodeRequest } from "../host/body_reader.ts";
import { addCount } from "../util/maps.ts";

export const MAX_PIPELINED = 100;

export class NodeConnections {
  readonly #activeCounts = new Map<NodeRequest["socket"], number>();

  /** Closes the connection instead if it has too many requests in progress. */
  async serve(
    request: NodeRequest & { destroy(): unknown },
    respond: () => Promise<Response>,
  ): Promise<Response> {
    const { socket } = request;
    if ((this.#activeCounts.get(socket) ?? 0) >= MAX_PIPELINED) {
      socket.destroy();
      // Otherwise, `node:http` destroys it later with a costly stack trace.
      request.destroy();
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
}
