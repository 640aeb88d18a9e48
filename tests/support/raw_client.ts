/**
 * An HTTP client that sends raw bytes, for requests that `fetch` cannot send.
 *
 * @module
 */
import { connect, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { HttpServer } from "../../src/admin/http/listener/listen.ts";

/** The server of a client. */
export interface RawTarget extends Pick<HttpServer, "address"> {
  /** The CA of the server, if it uses TLS. */
  readonly ca?: string | undefined;
}

/** A connection to a server. */
export class RawClient {
  /**
   * The first response. Resolves when it is complete or the connection is
   * closed.
   */
  readonly answer: Promise<string>;
  /** Resolves when the connection is closed. */
  readonly closed: Promise<void>;
  readonly #socket: Socket;
  #text = "";

  constructor({ address, ca }: RawTarget) {
    const socket = ca === undefined
      ? connect(address.port, address.host)
      : connectTls({ ...address, ca });
    this.#socket = socket;
    socket.setEncoding("latin1");
    socket.on("error", () => {});
    this.closed = new Promise((resolve) => {
      socket.on("close", () => resolve());
    });
    this.answer = new Promise((resolve) => {
      socket.on("data", (more: string) => {
        this.#text += more;
        if (isWhole(this.#text)) resolve(this.#text);
      });
      socket.on("close", () => resolve(this.#text));
    });
  }

  /** The text received so far. */
  get text(): string {
    return this.#text;
  }

  /** Sends text or bytes without waiting. */
  send(...parts: readonly (string | Uint8Array)[]): this {
    for (const part of parts) this.#socket.write(part);
    return this;
  }

  /** Sends text or bytes. Reads nothing until everything is sent. */
  async sendAll(...parts: readonly (string | Uint8Array)[]): Promise<void> {
    this.#socket.pause();
    this.send(...parts);
    await new Promise<void>((resolve) => {
      this.#socket.write("", () => resolve());
    });
    this.#socket.resume();
  }

  /** Sends a request, and returns as much of its response as arrives. */
  async ask(request: string): Promise<string> {
    const start = this.#text.length;
    const response = () => this.#text.slice(start);
    this.send(request);
    while (!isWhole(response()) && !this.#socket.destroyed) {
      const more = new Promise((resolve) => this.#socket.once("data", resolve));
      await Promise.race([more, this.closed]);
    }
    return response();
  }

  /** Waits until the received text equals `text`. */
  async received(text: string): Promise<void> {
    while (this.#text !== text) {
      await new Promise((resolve) => this.#socket.once("data", resolve));
    }
  }

  /** Waits until the received text contains `text`. */
  async includes(text: string): Promise<void> {
    while (!this.#text.includes(text)) {
      await new Promise((resolve) => this.#socket.once("data", resolve));
    }
  }

  /** Stops reading, so that the server's buffers fill up. */
  pause(): this {
    this.#socket.pause();
    return this;
  }

  resume(): this {
    this.#socket.resume();
    return this;
  }

  /** Half-closes the connection. */
  finish(): this {
    this.#socket.end();
    return this;
  }

  async end(): Promise<void> {
    this.#socket.destroy();
    await this.closed;
  }
}

/** Sends one request, returns the response and closes the connection. */
export async function exchange(
  server: RawTarget,
  ...parts: readonly (string | Uint8Array)[]
): Promise<string> {
  const client = new RawClient(server).send(...parts);
  const response = await client.answer;
  await client.end();
  return response;
}

function isWhole(text: string): boolean {
  const response = text.replace(/^(HTTP\/1\.1 1\d\d [^\r]*\r\n\r\n)+/, "");
  const end = response.indexOf("\r\n\r\n");
  if (end < 0) return false;
  if (/^HTTP\/1\.1 (204|304) /.test(response)) return true;
  const length = /^content-length: (\d+)\r$/im.exec(response)?.[1];
  return length !== undefined && response.length >= end + 4 + Number(length);
}
