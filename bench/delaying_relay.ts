/**
 * TCP relays that put members at a distance. They lose nothing, and do not limit
 * the bandwidth.
 *
 * @module
 */
import { once } from "node:events";
import { connect, createServer, type Server, type Socket } from "node:net";
import { freePorts } from "../tests/support/ports.ts";

export class DelayingRelays {
  readonly #delayMs: number;
  readonly #servers: Server[] = [];

  constructor(roundTripMs: number) {
    this.#delayMs = roundTripMs / 2;
  }

  /** Returns ports that lead to `targets`, with a delay in each direction. */
  async open(targets: readonly number[]): Promise<number[]> {
    const ports = await freePorts(targets.length);
    for (const [at, target] of targets.entries()) {
      const server = createServer((client) => {
        const upstream = connect(target, "127.0.0.1");
        this.#forward(client, upstream);
        this.#forward(upstream, client);
      });
      this.#servers.push(server);
      await once(server.listen(ports[at], "127.0.0.1"), "listening");
    }
    return ports;
  }

  /** Stops listening. The connections end with their members. */
  [Symbol.dispose](): void {
    for (const server of this.#servers) server.close();
  }

  #forward(from: Socket, to: Socket): void {
    // Timers with the same delay fire in order.
    const later = (work: () => void) => setTimeout(work, this.#delayMs);
    from.setNoDelay(true)
      .on("data", (bytes) => later(() => to.write(bytes)))
      .on("close", () => later(() => to.end()))
      .on("error", () => {});
  }
}
