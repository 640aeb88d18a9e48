/**
 * Reads the bodies of HTTP requests, which may come from a caller who has no
 * credentials, and bounds what that costs in memory and time.
 *
 * A chunk costs as much as hundreds of bytes, and a sender can pack thousands
 * into one packet. But a network can fragment an honest request too, so tiny
 * chunks are throttled instead of refused.
 *
 * @module
 */
import { findStringEnd } from "../codec/json_strings.ts";
import { findJsonLoss } from "../codec/kinds/json.ts";
import { MAX_INPUT_VALUES } from "../codec/value_size.ts";
import { isRaftError, messageOf, RaftError } from "../contracts/errors.ts";
import { UNCONVERTIBLE } from "../contracts/state_machine.ts";
import { joinBytes } from "../util/bytes.ts";
import type { TimerClock } from "../util/clock.ts";
import { formatBytes } from "../util/format_bytes.ts";
import { isInstance } from "../util/realm.ts";
import { sleep, within } from "../util/timers.ts";

const ACTION = "Cannot read the request";
/**
 * Bodies up to this size are not counted, because a request's headers can use
 * as much memory.
 */
const UNCOUNTED_BYTES = 16 << 10;
/**
 * The longest wait for a chunk. A whole body may take longer if it keeps up the
 * minimum rate.
 */
const SILENCE_MS = 10_000;
/**
 * The minimum upload rate. It is low because many uploads of one client may
 * share a slow link.
 */
export const MIN_BYTES_PER_MS = 0.25;
/** A chunk below this size counts as tiny. Networks use larger TCP segments. */
const BYTES_PER_CHUNK = 512;
const FREE_CHUNKS = 16;
/**
 * After an initial burst, all bodies together may read one tiny chunk per
 * interval.
 */
const CHUNK_INTERVAL_MS = 5;
const BURST_MS = 2_500;
const MAX_WAIT_MS = 1_000;
/**
 * The most tiny chunks that may be buffered. The throttle would need more than
 * 10 s to read them.
 */
const MAX_WAITING_CHUNKS = 2_500;
/** `Bun.serve` has no backpressure, so a body counts in full from its start. */
const BUFFERS_UNREAD = "Bun" in globalThis;

/** After this long without a chunk, an upload loses its priority. */
const STALLED_MS = 1_000;

/** An unfinished body. */
interface Upload {
  readonly controller: AbortController;
  /** Its declared length, or else its limit. */
  readonly maxBytes: number;
  heldBytes: number;
  readAt: number;
}

/** A request, or Hono's wrapper, which keeps a body that a middleware has read. */
export type BodySource = Request | { raw: Request; bodyCache: object };

/** Runs work when the host's budget admits it. */
export type Admit = <T>(work: () => T) => Promise<Awaited<T>>;

export class BodyReader {
  readonly admit: Admit;
  readonly #clock: TimerClock;
  /** Oldest first. */
  readonly #uploads = new Set<Upload>();
  #maxTotalBytes: number;
  #totalBytes = 0;
  #nextChunkAt = -Infinity;

  constructor(clock: TimerClock, admit: Admit, maxTotalBytes: number) {
    this.#maxTotalBytes = maxTotalBytes;
    this.#clock = clock;
    this.admit = admit;
  }

  /** Raises the total limit if a body of this size could not get priority. */
  makeRoomFor(maxBytes: number): void {
    this.#maxTotalBytes = Math.max(this.#maxTotalBytes, 2 * maxBytes);
  }

  /** @throws {RaftError} Like {@linkcode read}, or if the body is not UTF-8. */
  async text(request: BodySource, maxBytes: number): Promise<string> {
    const decoder = new TextDecoder("utf-8", { fatal: true });
    let text = "";
    await this.read(request, maxBytes, (chunk, { isLast }) => {
      try {
        // Streaming is several times slower, and most bodies are one chunk.
        text += decoder.decode(chunk, { stream: !isLast });
      } catch {
        throw refusal("invalidCommand", "it is not UTF-8");
      }
    });
    return text;
  }

  /** @throws {RaftError} Like {@linkcode read}. */
  async bytes(request: BodySource, maxBytes: number): Promise<Uint8Array> {
    const chunks: Uint8Array[] = [];
    await this.read(request, maxBytes, (chunk) => chunks.push(chunk));
    return chunks.length === 1 ? chunks[0] as Uint8Array : joinBytes(chunks);
  }

  /** @throws {RaftError} If the body is too large, too slow or cut short. */
  async read(
    source: BodySource,
    maxBytes: number,
    take: (chunk: Uint8Array, position: { isLast: boolean }) => void,
  ): Promise<void> {
    const request = "raw" in source ? source.raw : source;
    const { bodyUsed, headers } = request;
    const length = Number(headers.get("content-length") ?? NaN);
    checkLength(length, maxBytes);
    try {
      if (bodyUsed) {
        const kept = await readKept(source, length);
        checkLength(kept.length, maxBytes);
        checkComplete(kept.length, length);
        if (Number.isNaN(length)) checkEndIsKnown(headers, kept.length);
        return take(kept, { isLast: true });
      }
      // The HTTP server reads no more than a declared length, and streams are slow.
      if (length <= UNCOUNTED_BYTES && !headers.has("transfer-encoding")) {
        const whole = request.arrayBuffer();
        const ms = SILENCE_MS + length / MIN_BYTES_PER_MS;
        const buffer = await within(whole, ms, { clock: this.#clock });
        checkComplete(buffer.byteLength, length);
        take(new Uint8Array(buffer), { isLast: true });
      } else await this.#readChunks(request, length, maxBytes, take);
    } catch (cause) {
      if (isRaftError(cause)) throw cause;
      throw new RaftError("timeout", ACTION, { cause, outcome: "notAppended" });
    }
  }

  async #readChunks(
    { body, headers }: Request,
    length: number,
    maxBytes: number,
    take: (chunk: Uint8Array, position: { isLast: boolean }) => void,
  ): Promise<void> {
    if (body === null) return;
    // The reader is never canceled, because that would close the connection
    // before the client has received its error.
    const reader = body.getReader();
    const upload: Upload = {
      controller: new AbortController(),
      maxBytes: length || maxBytes,
      heldBytes: 0,
      readAt: this.#clock.now(),
    };
    const wait = { clock: this.#clock, signal: upload.controller.signal };
    let deadline = this.#clock.now() + SILENCE_MS;
    let credit = FREE_CHUNKS;
    const next = async () => {
      if (credit >= 1) credit--;
      else await this.#throttle(wait.signal);
      return await this.admit(() => reader.read());
    };
    let size = 0;
    try {
      if (BUFFERS_UNREAD) this.#hold(upload, length || 0);
      for (;;) {
        const leftMs = deadline - this.#clock.now();
        if (leftMs <= 0) throw refusal("timeout", "it arrives too slowly");
        const silenceMs = Math.min(leftMs, SILENCE_MS);
        const { done, value } = await within(next(), silenceMs, wait);
        if (done) {
          checkComplete(size, length);
          if (Number.isNaN(length)) checkEndIsKnown(headers, size);
          return take(new Uint8Array(0), { isLast: true });
        }
        const isTiny = value.length < BYTES_PER_CHUNK;
        if (!isTiny) deadline += value.length / MIN_BYTES_PER_MS;
        credit += value.length / BYTES_PER_CHUNK;
        checkLength(size += value.length, maxBytes);
        this.#hold(upload, size);
        take(value, { isLast: false });
      }
    } finally {
      this.#release(upload);
      upload.controller.abort();
    }
  }

  async #throttle(signal: AbortSignal): Promise<void> {
    const now = this.#clock.now();
    const at = Math.max(this.#nextChunkAt, now - BURST_MS);
    // Limit the backlog, or abandoned requests would reserve time that later
    // requests must wait for.
    if (at - now > MAX_WAIT_MS) {
      throw refusal(
        "overloaded",
        "too many request bodies are arriving in tiny chunks",
      );
    }
    this.#nextChunkAt = at + CHUNK_INTERVAL_MS;
    if (at > now) await sleep(at - now, { clock: this.#clock, signal });
  }

  /**
   * Counts a body's bytes. Over the limit, it aborts the oldest uploads,
   * because refusing new ones would let stalled uploads lock everyone out.
   *
   * Under a steady load of large bodies, each would then be aborted just before
   * its end. So the oldest uploads that make progress have priority, as far as
   * they fit in half of the limit.
   */
  #hold(upload: Upload, size: number): void {
    upload.controller.signal.throwIfAborted();
    const now = upload.readAt = this.#clock.now();
    if (size <= upload.heldBytes) return;
    this.#uploads.add(upload);
    this.#totalBytes += size - upload.heldBytes;
    upload.heldBytes = size;
    let priorityBytes = this.#maxTotalBytes / 2;
    for (const oldest of this.#uploads) {
      if (this.#totalBytes <= this.#maxTotalBytes) return;
      const isActive = now - oldest.readAt < STALLED_MS;
      if (isActive && oldest.maxBytes <= priorityBytes) {
        priorityBytes -= oldest.maxBytes;
        continue;
      }
      this.#release(oldest);
      oldest.controller.abort(
        refusal(
          "overloaded",
          "too many request bodies are being uploaded at once",
        ),
      );
    }
  }

  #release(upload: Upload): void {
    if (this.#uploads.delete(upload)) this.#totalBytes -= upload.heldBytes;
  }
}

/** The parts of an `IncomingMessage` of `node:http` that Balsa uses. */
export interface NodeRequest {
  /** The headers, with names in lower case. */
  readonly headers: Readonly<Record<string, unknown>>;
  /** The connection. */
  readonly socket: { destroy(): unknown };
  /** Gets each chunk of the body. */
  push(chunk: Uint8Array | null): boolean;
}

/**
 * Closes the connection of a `node:http` request if its client sends thousands
 * of tiny chunks at once. `node:http` buffers tens of thousands of them even if
 * no route reads the body, which blocks the thread long enough for an election.
 * A network that fragments a request with a `Content-Length` has no effect.
 *
 * Call it in your server's request listener. The admin server and `rpcApp` do so
 * themselves.
 */
export function limitChunks(request: NodeRequest): void {
  if (request.headers["transfer-encoding"] === undefined) return;
  const push = request.push.bind(request);
  let credit = MAX_WAITING_CHUNKS;
  let refilledAt = performance.now();
  request.push = (chunk) => {
    if (credit < 0) return false;
    const now = performance.now();
    const earned = (now - refilledAt) / CHUNK_INTERVAL_MS +
      (chunk?.length ?? 0) / BYTES_PER_CHUNK;
    refilledAt = now;
    credit = Math.min(credit + earned, MAX_WAITING_CHUNKS) - 1;
    if (credit >= 0) return push(chunk);
    request.socket.destroy();
    return false;
  };
}

/**
 * Parses untrusted JSON. An empty text counts as `{}`.
 *
 * @throws {RaftError} `tooLarge`, or `invalidCommand` if it is malformed, or has
 * a repeated field or a number that would change.
 */
export function parseJson<T>(
  text: string,
  parse = (json: unknown) => json as T,
): T {
  checkValueCount(text);
  const change = findJsonLoss(text);
  if (change !== undefined) throw refusal("invalidCommand", change);
  let json: unknown;
  try {
    return parse(json = JSON.parse(text || "{}"));
  } catch (error) {
    const why = messageOf(error);
    // Other errors of `parse` are the application's, and may contain secrets.
    const isHostile = UNCONVERTIBLE.test(why) ||
      /^Maximum call stack/.test(why);
    throw json === undefined || isHostile
      ? refusal("invalidCommand", why)
      : error;
  }
}

/**
 * Counts the values in the text itself, because even `JSON.parse` would take
 * too long for too many.
 */
export function checkValueCount(json: string): void {
  if (json.length <= MAX_INPUT_VALUES) return;
  let count = 0;
  for (let at = 0; at < json.length && count <= MAX_INPUT_VALUES; at++) {
    const char = json[at];
    if (char === '"') at = findStringEnd(json, at);
    else if (char === "," || char === "[" || char === "{") count++;
  }
  if (count <= MAX_INPUT_VALUES) return;
  throw refusal(
    "tooLarge",
    `it has more than ${MAX_INPUT_VALUES} values. Split it, or encode a large document as a string`,
  );
}

/** @throws {RaftError} Unless Hono has the exact bytes of a consumed body. */
async function readKept(from: BodySource, size: number): Promise<Uint8Array> {
  // Hono derives the other entries of its cache from the first.
  const [first] = Object.values("raw" in from ? from.bodyCache : {});
  const body: unknown = await first;
  if (isInstance(body, ArrayBuffer)) return new Uint8Array(body);
  if (typeof body === "string") {
    // Decoding has replaced any bytes that are not UTF-8.
    const bytes = new TextEncoder().encode(body);
    const isExact = size ? bytes.length === size : !body.includes("\uFFFD");
    if (isExact) return bytes;
  }
  throw refusal(
    "unsupported",
    "a middleware has consumed its body, and the exact bytes are lost. Let the middleware read c.req.raw.clone()",
  );
}

function checkLength(bytes: number, maxBytes: number): void {
  if (bytes > maxBytes) {
    throw refusal("tooLarge", `it has more than ${formatBytes(maxBytes)}`);
  }
}

/** `Deno.serve` takes a reset with HTTP/2's NO_ERROR for the end of the body. */
function checkComplete(bytes: number, declared: number): void {
  if (bytes < declared) throw refusal("timeout", "it is cut short");
}

/**
 * Refuses an HTTP/2 body without a length on Deno, where a stream reset could
 * not be told from the end of the body.
 */
function checkEndIsKnown(headers: Headers, bytes: number): void {
  if (!("Deno" in globalThis) || headers.has("transfer-encoding")) return;
  // This is HTTP/1.1 without a body.
  if (bytes === 0 && headers.has("host")) return;
  try {
    // Only a request that comes from `Deno.serve` has immutable headers.
    headers.delete("content-length");
  } catch {
    throw refusal("invalidCommand", "over HTTP/2, it needs a Content-Length");
  }
}

function refusal(code: RaftError["code"], why: string): RaftError {
  return new RaftError(code, `${ACTION}: ${why}`, { outcome: "notAppended" });
}
