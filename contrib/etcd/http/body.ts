/**
 * Reads request bodies, with limits on size, total memory and time.
 *
 * @module
 */
import { Readable } from "node:stream";
import { Problem, unavailable } from "../internal/server.ts";
import type { RequestEnv } from "./listen.ts";
import { MAX_VALUE_BYTES } from "./schemas.ts";

/** Settings of {@linkcode BodyReader}. */
export interface BodyLimits {
  /**
   * Total memory for unfinished bodies, in bytes. When it runs out, stalled
   * bodies are evicted first, and then the new body is refused. One eighth is
   * reserved for bodies of at most 64 KiB.
   *
   * @default {67_108_864}
   */
  readonly bodyBudgetBytes?: number | undefined;
  /** Time limit for receiving a body, in milliseconds. @default {30_000} */
  readonly bodyTimeoutMs?: number | undefined;
}

/** A body that has not arrived completely. */
interface Reading {
  /** Fails the request. The rest of the body is ignored. */
  readonly abort: (problem: Problem) => void;
  readonly maxBytes: number;
  /** True if the request declares `maxBytes` as its length. */
  readonly hasLength: boolean;
  /** The received bytes, followed by free space. All of it uses the budget. */
  buffer: Uint8Array<ArrayBuffer>;
  /** Number of received bytes, at most `buffer.length`. */
  length: number;
  /** Time at which the last data arrived, by `performance.now()`. */
  receivedAt: number;
  readonly timer: ReturnType<typeof setTimeout>;
}

const DEFAULT_BUDGET_BYTES = 64 << 20;
const DEFAULT_TIMEOUT_MS = 30_000;
/** A body that stalls for this long may be evicted to make room. */
const STALLED_MS = 1_000;
/** Share of the budget that is reserved for small bodies. */
const SMALL_SHARE = 1 / 8;
/** Maximum length of a small body. */
const SMALL_BYTES = 64 << 10;
const NO_BYTES = new Uint8Array(0);
/** `Content-Encoding` of a body that is not compressed. */
const IDENTITY = /^(identity)?$/i;
/**
 * `Content-Type` of bodies that wrap the value: form data, or several ranges of
 * the value.
 */
const ENVELOPE = /^\s*multipart\/(form-data|byteranges)\b/i;

/** Reads the request bodies of a server. */
export class BodyReader {
  readonly #budgetBytes: number;
  readonly #timeoutMs: number;
  /** Size of the buffers in `#waiting`. */
  #heldBytes = 0;
  /** Unfinished bodies in the order in which they started. */
  readonly #waiting = new Set<Reading>();

  constructor(limits: BodyLimits = {}) {
    this.#budgetBytes = limits.bodyBudgetBytes ?? DEFAULT_BUDGET_BYTES;
    this.#timeoutMs = limits.bodyTimeoutMs ?? DEFAULT_TIMEOUT_MS;
  }

  /** Memory currently held by unfinished bodies. */
  get heldBytes(): number {
    return this.#heldBytes;
  }

  /**
   * Reads a body of at most `limit` bytes.
   *
   * @throws {Problem} 413 if the body is too long, 503 if all bodies together
   *   would exceed the budget, 408 if the body does not arrive in time, 400 if
   *   the connection breaks or the request has the header Content-Range, and
   *   415, 417 or 501 if a header asks for an unsupported feature.
   */
  async read(
    request: Request,
    limit: number = MAX_VALUE_BYTES,
    { incoming }: RequestEnv = {},
  ): Promise<Uint8Array<ArrayBuffer>> {
    checkBodyHeaders(request.headers);
    const header = request.headers.get("content-length");
    const maxBytes = header === null ? limit : Number(header);
    if (Number.isNaN(maxBytes)) {
      throw unreadable(`Content-Length is "${header}", expected one number`);
    }
    if (maxBytes > limit) throw tooLarge(limit);
    const body = incoming ?? Readable.from(request.body ?? []);
    if (body.destroyed) throw unreadable("the connection is closed");
    return await new Promise((resolve, abort) => {
      const timeOut = () => this.#giveUp(reading, bodyTimeout(this.#timeoutMs));
      const reading: Reading = {
        abort,
        maxBytes,
        hasLength: header !== null,
        buffer: NO_BYTES,
        length: 0,
        receivedAt: performance.now(),
        timer: setTimeout(timeOut, this.#timeoutMs),
      };
      this.#waiting.add(reading);
      // After a failure, the rest of the body is read and dropped. Destroying
      // the stream would close the connection before the client has its
      // response.
      body.on("data", (chunk: Uint8Array) => {
        if (this.#waiting.has(reading)) this.#add(reading, chunk);
      });
      body.on("end", () => {
        const { buffer, length } = reading;
        this.#end(reading);
        resolve(length === buffer.length ? buffer : buffer.slice(0, length));
      });
      const fail = (reason: unknown = "the connection is closed") => {
        if (!this.#waiting.has(reading)) return;
        this.#giveUp(reading, unreadable(String(reason)));
      };
      body.on("error", fail).on("close", fail);
    });
  }

  /**
   * Copies a chunk into one buffer, which doubles when it is full. Many
   * separate tiny chunks would use more memory than the budget counts.
   */
  #add(reading: Reading, chunk: Uint8Array): void {
    reading.receivedAt = performance.now();
    const { buffer, hasLength, length, maxBytes } = reading;
    const wanted = length + chunk.length;
    if (wanted > maxBytes) return this.#giveUp(reading, tooLarge(maxBytes));
    if (wanted > buffer.length) {
      const room = hasLength && maxBytes <= 2 * wanted
        ? maxBytes
        : Math.min(maxBytes, Math.max(wanted, 2 * buffer.length));
      // A small, complete body bypasses the budget: it is freed at once, and
      // slow clients must not block it.
      if (hasLength && wanted === maxBytes && wanted <= SMALL_BYTES) {
        this.#heldBytes += room - buffer.length;
      } else if (!this.#hold(reading, room)) return;
      reading.buffer = new Uint8Array(room);
      reading.buffer.set(buffer);
    }
    reading.buffer.set(chunk, length);
    reading.length = wanted;
  }

  /**
   * Reserves `bytes` for a body, evicting stalled ones if necessary. If that is
   * not enough, fails the body and returns false.
   */
  #hold(reading: Reading, bytes: number): boolean {
    const addedBytes = bytes - reading.buffer.length;
    const maxBytes = bytes <= SMALL_BYTES
      ? this.#budgetBytes
      : this.#budgetBytes * (1 - SMALL_SHARE);
    const latest = reading.receivedAt - STALLED_MS;
    for (const other of this.#waiting) {
      if (this.#heldBytes + addedBytes <= maxBytes) break;
      if (other.length > 0 && other.receivedAt < latest) {
        this.#giveUp(other, overloaded(maxBytes));
      }
    }
    if (this.#heldBytes + addedBytes > maxBytes) {
      this.#giveUp(reading, overloaded(maxBytes));
      return false;
    }
    this.#heldBytes += addedBytes;
    return true;
  }

  #giveUp(reading: Reading, problem: Problem): void {
    this.#end(reading);
    reading.abort(problem);
  }

  /**
   * Releases the memory of a body. Idempotent, because the connection can still
   * break after the body has failed.
   */
  #end(reading: Reading): void {
    if (!this.#waiting.delete(reading)) return;
    this.#heldBytes -= reading.buffer.length;
    clearTimeout(reading.timer);
    // Drop the buffer now, because `reading` lives until the upload ends.
    reading.buffer = NO_BYTES;
    reading.length = 0;
  }
}

/**
 * Refuses requests with unsupported headers, for example if the body is
 * compressed or is only a part of the value.
 */
function checkBodyHeaders(headers: Headers): void {
  const range = headers.get("content-range");
  if (range !== null) {
    throw new Problem(
      400,
      "badRequest",
      `Cannot write a part of a value: Content-Range is "${range}", expected the whole value without this header`,
    );
  }
  const coding = headers.get("content-encoding");
  if (coding !== null && !IDENTITY.test(coding)) {
    throw unsupported(415, `Content-Encoding is "${coding}", expected none`, {
      "accept-encoding": "identity",
    });
  }
  const type = headers.get("content-type");
  if (type !== null && ENVELOPE.test(type)) {
    throw unsupported(
      415,
      `Content-Type is "${type}", expected the bare value`,
    );
  }
  const transfer = headers.get("transfer-encoding");
  if (transfer !== null && transfer.toLowerCase() !== "chunked") {
    throw unsupported(
      501,
      `Transfer-Encoding is "${transfer}", expected chunked or none`,
    );
  }
  const expect = headers.get("expect");
  if (expect !== null && expect.toLowerCase() !== "100-continue") {
    throw unsupported(417, `Expect is "${expect}", expected 100-continue`);
  }
}

function unreadable(reason: string): Problem {
  return new Problem(400, "badRequest", `Cannot read the body: ${reason}`);
}

function unsupported(
  status: number,
  reason: string,
  headers: Readonly<Record<string, string>> = {},
): Problem {
  return new Problem(
    status,
    "unsupportedBody",
    `Cannot accept the body: ${reason}`,
    { headers },
  );
}

function tooLarge(maxBytes: number): Problem {
  return new Problem(
    413,
    "tooLarge",
    `Cannot accept the body: it has more than ${maxBytes} bytes`,
  );
}

function bodyTimeout(timeoutMs: number): Problem {
  return new Problem(
    408,
    "bodyTimeout",
    `Cannot read the body: it did not arrive completely within ${timeoutMs} ms`,
    { headers: { connection: "close" } },
  );
}

function overloaded(budgetBytes: number): Problem {
  return unavailable(
    "overloaded",
    `Cannot read the body: all unfinished bodies together would use more than ${budgetBytes} bytes`,
  );
}
