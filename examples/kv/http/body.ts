/**
 * Reads request bodies. The size of each body, the memory of all bodies
 * together and the time for each body are limited.
 *
 * @module
 */
import { Readable } from "node:stream";
import { KV_LIMITS } from "@balsa/raft/machines/kv";
import type { RequestEnv } from "./listen.ts";
import { Problem, unavailable } from "./replies.ts";
import { headerOf } from "./request.ts";

/** Settings of {@linkcode BodyReader}. */
export interface BodyLimits {
  /**
   * Total memory for unfinished bodies, in bytes. If a body would exceed it,
   * bodies whose clients have stopped sending fail first. If that is not enough,
   * the body is refused. One eighth is reserved for bodies of at most 64 KiB.
   *
   * @default {67_108_864}
   */
  readonly bodyBudgetBytes?: number | undefined;
  /** Time limit for receiving a body, in milliseconds. @default {30_000} */
  readonly bodyTimeoutMs?: number | undefined;
}

/** A body that has not arrived completely. */
interface Reading {
  /**
   * Time at which the body must be complete, on the clock of
   * `performance.now()`.
   */
  readonly deadline: number;
  /** Fails the request. The rest of the body is ignored. */
  readonly abort: (problem: Problem) => void;
  /** Maximum length of the body. */
  readonly mostBytes: number;
  /** Bytes of the budget that the body uses, at most `mostBytes`. */
  heldBytes: number;
  /** The received bytes, followed by free space. */
  buffer: Uint8Array;
  /** Number of received bytes, at most `buffer.length`. */
  length: number;
  /** Time at which the last data arrived, on the clock of `deadline`. */
  receivedAt: number;
}

const DEFAULT_BUDGET_BYTES = 64 << 20;
const DEFAULT_TIMEOUT_MS = 30_000;
/**
 * If no data of a body arrives for this time, the body may fail to make room for
 * other bodies.
 */
const STALLED_MS = 1_000;
/** Even a tiny chunk may keep a buffer of this size in memory. */
const SLACK_BYTES = 1024;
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
  /** Sum of `heldBytes` over `#waiting`; at most `#budgetBytes`. */
  #heldBytes = 0;
  /**
   * Unfinished bodies in the order in which they started. All have the same
   * time limit, so this is also the order of their deadlines.
   */
  readonly #waiting = new Set<Reading>();
  /**
   * One timer for all bodies. It is not stopped when a body is complete. A
   * separate timer for each small body would cost more than reading the body.
   */
  #timer: ReturnType<typeof setTimeout> | undefined;

  /** Creates a reader. The limits apply to all bodies together. */
  constructor(limits: BodyLimits = {}) {
    this.#budgetBytes = limits.bodyBudgetBytes ?? DEFAULT_BUDGET_BYTES;
    this.#timeoutMs = limits.bodyTimeoutMs ?? DEFAULT_TIMEOUT_MS;
  }

  /** Bytes that unfinished bodies use now. */
  get heldBytes(): number {
    return this.#heldBytes;
  }

  /**
   * Reads a body of at most `mostBytes`.
   *
   * @throws {Problem} 413 if the body is too long, 503 if all bodies together
   *   would exceed the budget, 408 if the body does not arrive in time, 400 if
   *   the connection breaks or the request has the header Content-Range, and
   *   415, 417 or 501 if a header asks for an unsupported feature.
   */
  read(
    request: Request,
    env?: RequestEnv,
    mostBytes: number = KV_LIMITS.maxValueBytes,
  ): Promise<Uint8Array> {
    checkBodyHeaders(request, env);
    const header = headerOf(request, env, "content-length");
    const length = header === undefined ? mostBytes : Number(header);
    if (Number.isNaN(length)) throw badLength(header);
    if (length > mostBytes) throw tooLarge(mostBytes);
    const incoming = Readable.from(request.body ?? []);
    return new Promise((resolve, reject) => {
      const reading = this.#begin(length, (problem) => {
        incoming.removeAllListeners("data");
        reject(problem);
      });
      const broken = (cause: unknown) => {
        this.#end(reading);
        reject(brokenBody(cause));
      };
      incoming.on("data", (chunk: Uint8Array) => this.#add(reading, chunk));
      incoming.on("end", () => {
        resolve(bodyOf(reading));
        this.#end(reading);
      });
      incoming.on("error", broken);
      incoming.on("close", () => {
        if (!incoming.readableEnded) broken("the connection closed");
      });
    });
  }

  /** Stops the timer. Call it after the server has closed. */
  close(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #begin(mostBytes: number, abort: (problem: Problem) => void): Reading {
    const now = performance.now();
    const reading: Reading = {
      deadline: now + this.#timeoutMs,
      abort,
      mostBytes,
      heldBytes: 0,
      buffer: NO_BYTES,
      length: 0,
      receivedAt: now,
    };
    this.#waiting.add(reading);
    this.#timer ??= setTimeout(this.#sweep, this.#timeoutMs);
    return reading;
  }

  /**
   * Adds a chunk. The first chunk is usually kept without a copy. Later chunks
   * are copied into one buffer, which doubles when it is full. Many separate
   * tiny chunks would use more memory than the budget counts.
   */
  #add(reading: Reading, chunk: Uint8Array): void {
    reading.receivedAt = performance.now();
    const { buffer, length, mostBytes } = reading;
    const wanted = length + chunk.length;
    if (wanted > mostBytes) {
      this.#giveUp(reading, tooLarge(mostBytes));
    } else if (length === 0 && isTight(chunk)) {
      if (!this.#hold(reading, wanted)) return;
      reading.buffer = chunk;
      reading.length = wanted;
    } else {
      if (wanted > buffer.length) {
        const room = Math.min(mostBytes, Math.max(wanted, 2 * buffer.length));
        if (!this.#hold(reading, room)) return;
        reading.buffer = new Uint8Array(room);
        reading.buffer.set(buffer.subarray(0, length));
      }
      reading.buffer.set(chunk, length);
      reading.length = wanted;
    }
  }

  /**
   * Reserves `bytes` for a body. If this exceeds the budget, fails stalled bodies.
   * If there is still not enough room, fails the body and returns false.
   */
  #hold(reading: Reading, bytes: number): boolean {
    const addedBytes = bytes - reading.heldBytes;
    const mostBytes = bytes <= SMALL_BYTES
      ? this.#budgetBytes
      : this.#budgetBytes * (1 - SMALL_SHARE);
    const latest = reading.receivedAt - STALLED_MS;
    for (const other of this.#waiting) {
      if (this.#heldBytes + addedBytes <= mostBytes) break;
      if (other.heldBytes > 0 && other.receivedAt < latest) {
        this.#giveUp(other, overloaded(mostBytes));
      }
    }
    if (this.#heldBytes + addedBytes > mostBytes) {
      this.#giveUp(reading, overloaded(mostBytes));
      return false;
    }
    this.#heldBytes += addedBytes;
    reading.heldBytes = bytes;
    return true;
  }

  #giveUp(reading: Reading, problem: Problem): void {
    this.#end(reading);
    reading.abort(problem);
  }

  /**
   * Releases the memory of a body. May be called again, because the connection
   * can still break after the body has failed.
   */
  #end(reading: Reading): void {
    if (!this.#waiting.delete(reading)) return;
    this.#heldBytes -= reading.heldBytes;
    // Free the buffer now, because the listeners keep `reading` in memory until
    // the connection closes.
    reading.buffer = NO_BYTES;
    reading.length = 0;
  }

  readonly #sweep = (): void => {
    this.#timer = undefined;
    const now = performance.now();
    for (const reading of this.#waiting) {
      if (reading.deadline > now) {
        this.#timer = setTimeout(
          this.#sweep,
          Math.ceil(reading.deadline - now),
        );
        return;
      }
      this.#giveUp(reading, bodyTimeout(this.#timeoutMs));
    }
  };
}

/**
 * Refuses requests with unsupported headers, for example if the body is
 * compressed or is only a part of the value.
 */
function checkBodyHeaders(request: Request, env?: RequestEnv): void {
  const range = headerOf(request, env, "content-range");
  if (range !== undefined) {
    throw new Problem(
      400,
      "badRequest",
      `Cannot write a part of a value: Content-Range is "${range}", expected the whole value without this header`,
    );
  }
  const coding = headerOf(request, env, "content-encoding");
  if (coding !== undefined && !IDENTITY.test(coding)) {
    throw unsupported(415, `Content-Encoding is "${coding}", expected none`, {
      "accept-encoding": "identity",
    });
  }
  const type = headerOf(request, env, "content-type");
  if (type !== undefined && ENVELOPE.test(type)) {
    throw unsupported(
      415,
      `Content-Type is "${type}", expected the bare value`,
    );
  }
  const transfer = headerOf(request, env, "transfer-encoding");
  if (transfer !== undefined && transfer.toLowerCase() !== "chunked") {
    throw unsupported(
      501,
      `Transfer-Encoding is "${transfer}", expected chunked or none`,
    );
  }
  const expect = headerOf(request, env, "expect");
  if (expect !== undefined && expect.toLowerCase() !== "100-continue") {
    throw unsupported(417, `Expect is "${expect}", expected 100-continue`);
  }
}

/**
 * Returns true if the chunk uses a large part of its underlying buffer. The
 * whole buffer stays in memory as long as the chunk does.
 */
function isTight({ buffer, length }: Uint8Array): boolean {
  return buffer.byteLength <= 2 * length + SLACK_BYTES;
}

/** Returns the received bytes without the free space. */
function bodyOf({ buffer, length }: Reading): Uint8Array {
  return length === buffer.length ? buffer : buffer.slice(0, length);
}

function brokenBody(cause: unknown): Problem {
  return new Problem(
    400,
    "badRequest",
    `Cannot read the body: ${String(cause)}`,
  );
}

function badLength(header: string | undefined): Problem {
  return new Problem(
    400,
    "badRequest",
    `Cannot read the body: Content-Length is "${header}", expected one number`,
  );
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

function tooLarge(mostBytes: number): Problem {
  return new Problem(
    413,
    "tooLarge",
    `Cannot accept the body: it has more than ${mostBytes} bytes`,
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
