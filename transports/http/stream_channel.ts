/**
 * A channel that uses the bodies of one request and its response.
 *
 * @module
 */
import type { ByteChannel, RefusalCode } from "../link/channel.ts";
import type { HttpSender, StreamControl } from "./sender.ts";
import { CONTENT_TYPE, STATUS_OF } from "./streams.ts";

/** The server side of a frame stream, on the transport's server or any other. */
export class StreamChannel implements ByteChannel {
  /** Address of the sender, or `http` if it is unknown. */
  readonly remote: string;
  readonly checkPeer?: (address: string) => string | null;
  /**
   * Resolves with the response to the hello. If the channel is destroyed before
   * there is a response, resolves with an empty response of status 408.
   */
  readonly response: Promise<Response>;
  readonly #reader: ReadableStreamDefaultReader<Uint8Array>;
  readonly #stream: StreamControl | undefined;
  #respond: (response: Response) => void = () => {};
  #sink: ReadableStreamDefaultController<Uint8Array> | undefined;
  /** Resolves the current write when the response body is pulled again. */
  #pulled: (() => void) | undefined;
  #isEnded = false;

  /**
   * Creates a channel that reads the body of the request.
   *
   * @param sender `undefined` if another server has received the request.
   */
  constructor(
    body: ReadableStream<Uint8Array>,
    sender: HttpSender | undefined,
  ) {
    this.remote = sender?.remote ?? "http";
    if (sender !== undefined) this.checkPeer = sender.checkPeer;
    this.#stream = sender?.openStream();
    this.#reader = body.getReader();
    this.response = new Promise((resolve) => {
      this.#respond = resolve;
    });
  }

  async read(): Promise<Uint8Array | null> {
    const { done, value } = await this.#reader.read();
    if (this.#isEnded) {
      throw new Error("Cannot read: the channel was destroyed");
    }
    return done ? null : value;
  }

  write(bytes: Uint8Array): Promise<void> {
    const sink = this.#sink;
    if (this.#isEnded || sink === undefined) {
      return Promise.reject(new Error("Cannot write: no response is open"));
    }
    return new Promise((resolve) => {
      this.#pulled = resolve;
      // The stream keeps the bytes until they are sent, so copy them.
      sink.enqueue(bytes.slice());
    });
  }

  async sendHandshakeResponse(
    frame: Uint8Array,
    refusal: RefusalCode | null,
  ): Promise<void> {
    const body = new ReadableStream<Uint8Array>({
      start: (controller) => {
        this.#sink = controller;
      },
      pull: () => {
        this.#pulled?.();
        this.#pulled = undefined;
      },
      cancel: () => this.destroy(),
    });
    this.#respond(
      new Response(body, {
        status: refusal === null ? 200 : STATUS_OF[refusal],
        headers: { "content-type": CONTENT_TYPE },
      }),
    );
    await this.write(frame);
    if (refusal !== null) await this.end();
  }

  authenticated(): void {
    if (!this.#isEnded) this.#stream?.accept();
  }

  async end(): Promise<void> {
    this.#endBodies();
    await this.#stream?.linger();
    this.destroy();
  }

  destroy(): void {
    this.#endBodies();
    this.#stream?.reset();
  }

  /**
   * Ends both bodies. The response ends without an error, because a server
   * would log the error as its own failure. The peer treats a normal end and an
   * error in the same way.
   */
  #endBodies(): void {
    if (this.#isEnded) return;
    this.#isEnded = true;
    try {
      this.#sink?.close();
    } catch {
      // The client has already canceled the response.
    }
    this.#respond(new Response(null, { status: 408 }));
    this.#pulled?.();
    this.#pulled = undefined;
    this.#reader.cancel().catch(() => {});
  }
}
