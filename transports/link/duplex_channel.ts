/**
 * A channel over a duplex stream of Node, such as a socket or an HTTP/2 stream.
 *
 * @module
 */
import { systemClock, type TimerClock } from "../../src/util/clock.ts";
import type { ByteChannel } from "./channel.ts";

/**
 * The part of a duplex stream that a channel uses.
 *
 * @internal
 */
export interface DuplexLike {
  on(event: "data", listener: (chunk: Uint8Array) => void): unknown;
  on(event: "end" | "close", listener: () => void): unknown;
  on(event: "error", listener: (error: Error) => void): unknown;
  write(
    chunk: Uint8Array,
    callback: (error?: Error | null) => void,
  ): unknown;
  end(): unknown;
  pause(): unknown;
  resume(): unknown;
}

/** Properties that differ between kinds of streams. */
export interface DuplexTraits {
  /** Address of the peer, for log messages. */
  readonly remote: string;
  /** Destroys the stream and the connection below it. */
  readonly destroy: () => void;
  /** Reading waits for this promise. If it rejects, every read fails. */
  readonly ready?: Promise<void>;
  /** Clock for the timeout of `end`. Default: the clock of the runtime. */
  readonly clock?: TimerClock;
}

/** The stream pauses when this many bytes are waiting for the reader. */
const MAX_READ_AHEAD_BYTES = 256 << 10;
/** How long `end` waits for the stream to close before destroying it. */
const END_TIMEOUT_MS = 1_000;

type Waiter<T> = Omit<PromiseWithResolvers<T>, "promise">;

/**
 * Returns a channel that takes over a connected duplex stream of Node, such as a
 * socket of `node:net`. The stream must not use written bytes after it has called
 * the callback of the write.
 *
 * @param remote Address of the peer, for log messages.
 */
export function streamToChannel(
  stream: DuplexLike & { destroy(): unknown },
  remote: string,
): ByteChannel {
  return new DuplexChannel(stream, { remote, destroy: () => stream.destroy() });
}

/** Reads and writes one stream. */
export class DuplexChannel implements ByteChannel {
  readonly remote: string;
  readonly #stream: DuplexLike;
  readonly #traits: DuplexTraits;
  /**
   * Chunks that are waiting for the reader. Their size exceeds the limit by at
   * most one chunk.
   */
  readonly #chunks: Uint8Array[] = [];
  #aheadBytes = 0;
  #reader: Waiter<Uint8Array | null> | undefined;
  #writer: Waiter<void> | undefined;
  #ended = false;
  /** True after `ready` has resolved. */
  #isReady = false;
  /** Set when the stream has closed or failed. Later calls reject with it. */
  #failure: Error | undefined;
  readonly #closed = Promise.withResolvers<void>();

  constructor(stream: DuplexLike, traits: DuplexTraits) {
    this.#stream = stream;
    this.#traits = traits;
    this.remote = traits.remote;

    stream.on("data", (chunk) => this.#arrived(chunk));
    stream.on("end", () => this.#finish());
    stream.on("error", (error) => this.fail(error));
    stream.on("close", () => {
      this.fail(new Error("Cannot use a connection: it is closed"));
    });
  }

  read(): Promise<Uint8Array | null> {
    const { ready } = this.#traits;
    if (this.#isReady || ready === undefined) return this.#next();
    return ready.then(() => {
      this.#isReady = true;
      return this.#next();
    });
  }

  #next(): Promise<Uint8Array | null> {
    const chunk = this.#chunks.shift();
    if (chunk !== undefined) {
      this.#aheadBytes -= chunk.length;
      if (this.#aheadBytes < MAX_READ_AHEAD_BYTES) this.#stream.resume();
      return Promise.resolve(chunk);
    }
    if (this.#ended) return Promise.resolve(null);
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    return new Promise((resolve, reject) => {
      this.#reader = { resolve, reject };
    });
  }

  write(bytes: Uint8Array): Promise<void> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    return new Promise((resolve, reject) => {
      this.#writer = { resolve, reject };
      this.#stream.write(bytes, (error) => {
        this.#writer = undefined;
        if (error) reject(error);
        else resolve();
      });
    });
  }

  async end(): Promise<void> {
    if (this.#failure === undefined) {
      this.#stream.end();
      const { clock = systemClock() } = this.#traits;
      const timer = clock.setTimer(() => this.destroy(), END_TIMEOUT_MS);
      // Keep reading. Otherwise, this side would not notice that the peer has
      // ended its stream.
      this.#stream.resume();
      await this.#closed.promise;
      clock.clearTimer(timer);
    }
    this.destroy();
  }

  destroy(): void {
    this.#traits.destroy();
    this.fail(new Error("Cannot use a connection: it was destroyed"));
  }

  /**
   * Settles all pending calls, because some runtimes do not call back after an
   * error.
   */
  fail(error: Error): void {
    this.#failure ??= error;
    this.#reader?.reject(this.#failure);
    this.#reader = undefined;
    this.#writer?.reject(this.#failure);
    this.#writer = undefined;
    this.#closed.resolve();
  }

  #arrived(chunk: Uint8Array): void {
    const reader = this.#reader;
    if (reader !== undefined) {
      this.#reader = undefined;
      reader.resolve(chunk);
      return;
    }
    this.#chunks.push(chunk);
    this.#aheadBytes += chunk.length;
    if (this.#aheadBytes >= MAX_READ_AHEAD_BYTES) this.#stream.pause();
  }

  #finish(): void {
    this.#ended = true;
    this.#reader?.resolve(null);
    this.#reader = undefined;
  }
}
