/**
 * Bounds the memory that calls hold between their upload and the end of their
 * download. It would otherwise grow with the number of callers.
 *
 * @module
 */
import { encodeCbor } from "../../codec/cbor.ts";
import { createStreamHash } from "../../codec/checksum.ts";
import { toJson, toTypedJson } from "../../codec/json.ts";
import { checkSize } from "../../codec/value_size.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { HostAccess } from "../../host/access.ts";
import { noop } from "../../util/tasks.ts";
import { encodeBody, respond } from "./bodies.ts";
import { CBOR_TYPE, LENGTH_HEADER, type ResponseBody } from "../protocol.ts";

/**
 * Bodies up to this size are not counted, because a socket buffers as much
 * anyway. It is also the size of one write.
 */
const SMALL_BYTES = 64 << 10;
/**
 * The limit for all large requests, and separately for all large responses. The
 * last body that is admitted may exceed it.
 */
export const MAX_HELD_BYTES: number = 32 << 20;
/** After this long without progress, a download may be aborted to make room. */
export const STALLED_MS = 1_000;
/**
 * The digest of a live result must resist collisions. A writer who found one
 * could hide an update from other users.
 */
const DIGEST_BYTES = 24;

/** `typedJson` keeps `undefined` properties and null prototypes. */
const TO_JSON = { json: toJson, typedJson: toTypedJson };

interface Download {
  readonly caller: string;
  readonly bytes: number;
  readAt: number;
  abort: () => void;
}

const utf8 = new TextEncoder();

/**
 * Limits the memory of large bodies. Small ones are neither counted nor
 * refused.
 */
export class LargeBodies {
  readonly #host: HostAccess;
  readonly #downloads = new Set<Download>();
  #requestBytes = 0;

  constructor(host: HostAccess) {
    this.#host = host;
  }

  /**
   * Counts a request until the returned function is called.
   *
   * @throws {RaftError} `overloaded`
   */
  holdRequest({ length }: string | Uint8Array): () => void {
    const bytes = length > SMALL_BYTES ? length : 0;
    if (bytes > 0 && this.#requestBytes >= MAX_HELD_BYTES) throw overloaded();
    this.#requestBytes += bytes;
    return () => this.#requestBytes -= bytes;
  }

  /** @throws {RaftError} As {@linkcode encode} does. */
  respond(
    status: number,
    body: ResponseBody,
    caller: string,
    wantsCbor: boolean,
  ): Response {
    const bytes = this.encode(body, caller, wantsCbor ? "cbor" : "json");
    const headers: Record<string, string> = wantsCbor
      ? { "content-type": CBOR_TYPE }
      : {};
    if (bytes.length <= SMALL_BYTES) {
      return respond(status, bytes as BodyInit, headers);
    }
    headers[LENGTH_HEADER] = `${bytes.length}`;
    return respond(status, this.#stream(bytes, caller), headers);
  }

  /** @throws {RaftError} `overloaded`, before any time is spent on encoding. */
  encode(
    body: ResponseBody,
    caller: string,
    format: "cbor" | keyof typeof TO_JSON,
  ): Uint8Array {
    if (!this.#makeRoom(caller) && checkSize(body, Infinity) > SMALL_BYTES) {
      throw overloaded();
    }
    if (format === "cbor") return encodeCbor(body);
    return utf8.encode(encodeBody(body, TO_JSON[format]));
  }

  /** Counts a large part of a response until it has been read or canceled. */
  hold(
    bytes: Uint8Array,
    caller: string,
  ): Uint8Array[] | ReadableStream<Uint8Array> {
    return bytes.length <= SMALL_BYTES ? [bytes] : this.#stream(bytes, caller);
  }

  /**
   * Hashes a result in slices, because a large one would hold up the host.
   * Meanwhile, the bytes count as a download.
   */
  async digest(bytes: Uint8Array, caller: string): Promise<string> {
    const held = this.hold(bytes, caller);
    const hash = createStreamHash(bytes.length);
    for (let at = 0; at < bytes.length; at += SMALL_BYTES) {
      const slice = bytes.subarray(at, at + SMALL_BYTES);
      await this.#host.budget.run(() => hash.update(slice), this);
    }
    if (!Array.isArray(held)) held.cancel().catch(noop);
    return hash.digest().subarray(0, DIGEST_BYTES).toBase64();
  }

  /**
   * Aborts stalled downloads until the caller has room. Downloads that make
   * progress are kept, because under load none would ever finish otherwise.
   */
  #makeRoom(caller: string): boolean {
    if (this.#hasRoom(caller)) return true;
    for (const { abort, readAt } of this.#downloads) {
      if (this.#host.clock.now() - readAt < STALLED_MS) continue;
      abort();
      if (this.#hasRoom(caller)) return true;
    }
    return false;
  }

  /**
   * A caller may hold at most as many bytes as are still free, so that one slow
   * reader cannot lock out other callers.
   */
  #hasRoom(caller: string): boolean {
    let heldBytes = 0;
    let freeBytes = MAX_HELD_BYTES;
    for (const download of this.#downloads) {
      freeBytes -= download.bytes;
      if (download.caller === caller) heldBytes += download.bytes;
    }
    return heldBytes < freeBytes;
  }

  /** Only a stream reveals how much of a response the HTTP server still holds. */
  #stream(rest: Uint8Array, caller: string): ReadableStream<Uint8Array> {
    const download = {
      caller,
      bytes: rest.length,
      readAt: this.#host.clock.now(),
      abort: noop,
    };
    const release = () => {
      this.#downloads.delete(download);
      rest = new Uint8Array();
    };
    this.#downloads.add(download);
    return new ReadableStream(
      {
        start(stream) {
          download.abort = () => {
            release();
            stream.error("The reader of a response has stalled");
          };
        },
        pull: (stream) => {
          download.readAt = this.#host.clock.now();
          // A view would keep the whole response alive in the server's buffer.
          stream.enqueue(rest.slice(0, SMALL_BYTES));
          rest = rest.subarray(SMALL_BYTES);
          if (rest.length > 0) return;
          release();
          stream.close();
        },
        cancel: release,
      },
      { highWaterMark: 0 },
    );
  }
}

function overloaded(): RaftError {
  return new RaftError(
    "overloaded",
    "Cannot serve the call: the host already holds too many large requests or responses",
  );
}
