/** A client that holds connections of the listener in various states. */
import { connect, type Socket } from "node:net";

export const GET = "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";
export const HALF_HEAD = "GET / HTTP/1.1\r\nHos";
export const HALF_BODY =
  "PUT / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10\r\n\r\nhalf";

/** A connection that records the text from the server. */
export class Client {
  readonly closed: Promise<string>;
  readonly connected: Promise<void>;
  readonly #socket: Socket;
  #text = "";
  #answered: () => void = () => {};

  constructor(port: number) {
    const socket = connect(port, "127.0.0.1");
    this.#socket = socket;
    this.connected = new Promise((resolve) => socket.on("connect", resolve));
    this.closed = new Promise((resolve) => {
      socket.on("close", () => resolve(this.#text));
    });
    // The server closes connections in these tests, so ignore the errors.
    socket.on("error", () => {});
    socket.on("data", (bytes) => {
      this.#text += bytes;
      this.#answered();
    });
  }

  /** The text that has arrived. */
  get text(): string {
    return this.#text;
  }

  /** Sends raw text. */
  send(text: string): this {
    this.#socket.write(text);
    return this;
  }

  /** Resolves when data arrives. */
  answer(): Promise<void> {
    return new Promise((resolve) => this.#answered = resolve);
  }

  /** Sends a request and waits until the body of the response arrives. */
  async ask(): Promise<void> {
    const start = this.#text.length;
    this.send(GET);
    do await this.answer(); while (
      !/\r\n\r\n./.test(this.#text.slice(start))
    );
  }

  /** Sends a request without reading the response. */
  stall(): this {
    this.#socket.pause();
    return this.send(GET);
  }

  /** Reads again after {@linkcode stall}. */
  resume(): void {
    this.#socket.resume();
  }

  end(): void {
    this.#socket.destroy();
  }
}

export function nextTurn(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, 1));
}
