/**
 * Bounds the memory of bodies, which are read before their sender is authorized.
 *
 * @module
 */
import { isRaftError, RaftError } from "../contracts/errors.ts";
import type { Clock } from "../util/clock.ts";
import { within } from "../util/timers.ts";
import { MAX_BODY_BYTES, TIMEOUT_MS } from "./protocol.ts";

const ACTION = "Cannot read the request";
/** A connection can hold as much in its headers. */
const UNCOUNTED_BYTES = 16 << 10;
const MAX_TOTAL_BYTES = 32 << 20;

export class Uploads {
  readonly #clock: Clock;
  /** The bytes of each unfinished body, oldest first. */
  readonly #sizes = new Map<AbortController, number>();
  #totalBytes = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** @throws {RaftError} If the body is too large or too slow. */
  async read(request: Request): Promise<string> {
    const { bodyUsed, headers } = request;
    if (bodyUsed) {
      throw new TypeError(`${ACTION}: a middleware has consumed its body`);
    }
    const length = Number(headers.get("content-length") ?? NaN);
    checkLength(length);
    try {
      // The HTTP server enforces a declared length, and streams are slow.
      return length <= UNCOUNTED_BYTES && !headers.has("transfer-encoding")
        ? await within(request.text(), TIMEOUT_MS, { clock: this.#clock })
        : await this.#readChunks(request);
    } catch (cause) {
      if (isRaftError(cause)) throw cause;
      throw new RaftError("timeout", ACTION, { cause });
    }
  }

  async #readChunks({ body }: Request): Promise<string> {
    if (body === null) return "";
    const [reader, decoder] = [body.getReader(), new TextDecoder()];
    const upload = new AbortController();
    const wait = { clock: this.#clock, signal: upload.signal };
    const deadline = this.#clock.now() + TIMEOUT_MS;
    let text = "";
    try {
      for (;;) {
        const leftMs = Math.max(0, deadline - this.#clock.now());
        const { done, value } = await within(reader.read(), leftMs, wait);
        if (done) return text + decoder.decode();
        this.#grow(upload, value.length);
        text += decoder.decode(value, { stream: true });
      }
    } finally {
      this.#release(upload);
    }
  }

  /** Drops the oldest bodies, because refusing new ones would be a lockout. */
  #grow(upload: AbortController, bytes: number): void {
    const size = (this.#sizes.get(upload) ?? 0) + bytes;
    checkLength(size);
    this.#sizes.set(upload, size);
    this.#totalBytes += bytes;
    for (const oldest of this.#sizes.keys()) {
      if (this.#totalBytes <= MAX_TOTAL_BYTES) return;
      this.#release(oldest);
      oldest.abort(new RaftError("overloaded", ACTION));
    }
  }

  #release(upload: AbortController): void {
    this.#totalBytes -= this.#sizes.get(upload) ?? 0;
    this.#sizes.delete(upload);
  }
}

function checkLength(bytes: number): void {
  if (bytes > MAX_BODY_BYTES) {
    const message = `${ACTION}: it has more than ${MAX_BODY_BYTES} bytes`;
    throw new RaftError("tooLarge", message);
  }
}
