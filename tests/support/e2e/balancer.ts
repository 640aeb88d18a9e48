/**
 * A strict load balancer for tests that count failed requests. It retries a
 * request only if HTTP allows this.
 *
 * @module
 */
import { connect, type Socket } from "node:net";
import { sleep } from "../waiting.ts";

/** The parts of a response that the tests check. */
export interface BalancedResponse {
  readonly status: number;
  readonly body: string;
}

const CHECK_MS = 50;

/** No server has processed the request, so the balancer may retry it. */
export class NotSeen extends Error {}

/** Distributes requests to the servers whose `/readyz` responds with 200. */
export class Balancer {
  readonly #ready = new Set<number>();
  /** Idle connections by port. */
  readonly #idle = new Map<number, Connection[]>();
  readonly #checking: Promise<unknown>;
  #isStopped = false;
  #turn = 0;

  constructor(ports: readonly number[]) {
    // Probe independently, so that a slow server cannot delay the other probes.
    this.#checking = Promise.all(ports.map((port) => this.#check(port)));
  }

  /**
   * Sends a request and returns the response. Tries another server only if the
   * connection was refused, or closed between two requests.
   */
  async send(
    method: string,
    path: string,
    body = "",
  ): Promise<BalancedResponse> {
    const request =
      `${method} ${path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
    for (;;) {
      const ready = [...this.#ready];
      const port = ready[this.#turn++ % ready.length];
      if (port === undefined) {
        await sleep(CHECK_MS);
        continue;
      }
      const connection = this.#idle.get(port)?.pop() ?? new Connection(port);
      try {
        const response = await connection.send(request);
        if (connection.isOpen) {
          this.#idle.set(port, [...this.#idle.get(port) ?? [], connection]);
        }
        return response;
      } catch (error) {
        if (!(error instanceof NotSeen)) throw error;
      }
    }
  }

  /** Closes all connections. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#checking;
    for (const connection of [...this.#idle.values()].flat()) connection.end();
  }

  async #check(port: number): Promise<void> {
    const request = "GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    while (!this.#isStopped) {
      const connection = new Connection(port);
      const status = await connection.send(request)
        .then((response) => response.status, () => 0);
      connection.end();
      if (status === 200) this.#ready.add(port);
      else this.#ready.delete(port);
      await sleep(CHECK_MS);
    }
  }
}

/** A connection for sequential requests. */
export class Connection {
  isOpen = true;
  wasToldToClose = false;
  readonly #socket: Socket;
  /** The received part of the response. */
  #text = "";
  #answers = 0;
  #error: (Error & { code?: string }) | undefined;
  #changed: () => void = () => {};

  constructor(port: number) {
    this.#socket = connect(port, "127.0.0.1");
    this.#socket.setEncoding("latin1");
    this.#socket.on("data", (text) => {
      this.#text += text;
      this.#changed();
    });
    this.#socket.on("error", (error) => this.#error = error);
    this.#socket.on("close", () => {
      this.isOpen = false;
      this.#changed();
    });
  }

  /**
   * Sends a request and returns the response.
   *
   * @throws {NotSeen} If the request may be retried.
   */
  async send(request: string): Promise<BalancedResponse> {
    this.#text = "";
    this.#socket.write(request);
    for (;;) {
      const response = this.#wholeResponse();
      if (response !== undefined) return response;
      if (!this.isOpen) throw this.#failure();
      await new Promise<void>((resolve) => this.#changed = resolve);
    }
  }

  end(): void {
    this.isOpen = false;
    this.#socket.destroy();
  }

  #wholeResponse(): BalancedResponse | undefined {
    const end = this.#text.indexOf("\r\n\r\n");
    if (end < 0) return undefined;
    const head = this.#text.slice(0, end);
    const status = Number(head.slice(9, 12));
    const body = status === 204 ? "" : bodyOf(head, this.#text.slice(end + 4));
    if (body === undefined) return undefined;
    this.#answers += 1;
    this.wasToldToClose = /^connection: close$/im.test(head);
    if (this.wasToldToClose) this.end();
    return { status, body };
  }

  /**
   * Returns `NotSeen` if the request may be retried (RFC 9112, section 9.3.1),
   * and another error otherwise.
   */
  #failure(): Error {
    const isRefused = this.#error?.code === "ECONNREFUSED";
    const isClosedBetween = this.#answers > 0 && this.#text === "";
    const message = `Cannot read an answer: ${
      this.#error?.message ?? "the connection closed"
    } after "${this.#text}"`;
    return isRefused || isClosedBetween
      ? new NotSeen(message, { cause: this.#error })
      : new Error(message);
  }
}

/** Returns the body of a response, or `undefined` if a part is still missing. */
function bodyOf(head: string, received: string): string | undefined {
  if (!/^transfer-encoding: chunked$/im.test(head)) {
    const length = Number(/^content-length: (\d+)$/im.exec(head)?.[1]);
    return received.length >= length ? received : undefined;
  }
  let body = "";
  for (let rest = received;;) {
    const start = rest.indexOf("\r\n") + 2;
    const end = start + Number.parseInt(rest, 16);
    if (start < 2 || !(rest.length >= end + 2)) return undefined;
    if (end === start) return body;
    body += rest.slice(start, end);
    rest = rest.slice(end + 2);
  }
}
