/** HTTP/2 connections in memory. */
import { Duplex } from "node:stream";
import { assert } from "@std/assert";
import {
  type CallHandler,
  Http2Connection,
  type Http2Options,
} from "../../http2/connection.ts";
import type { Http2Error } from "../../http2/frames.ts";
import { encodeHeaders } from "../../http2/hpack.ts";
import { REQUEST } from "../../../../tests/support/transports/http/http2/raw_client.ts";

export const LIMITS = {
  maxCalls: 2,
  window: 65_535,
  maxReceived: 1 << 20,
} as const;
export const IGNORED: CallHandler = { data() {}, end() {}, close() {} };
export const HEADERS = encodeHeaders(REQUEST);

/** One end of a connection in memory. */
export class Wire extends Duplex {
  /** Receives what this end sends. */
  other: Wire | undefined;
  /** Number of bytes that this end has sent. */
  sent = 0;
  /** True if the other end does not read. */
  isStuck = false;

  override _read(): void {}

  override _write(
    chunk: Uint8Array,
    _encoding: string,
    done: () => void,
  ): void {
    if (this.isStuck) return;
    this.sent += chunk.length;
    this.other?.push(chunk.slice());
    done();
  }

  override _final(done: () => void): void {
    this.other?.push(null);
    done();
  }
}

export function wirePair(): readonly [Wire, Wire] {
  const wires = [new Wire(), new Wire()] as const;
  [wires[0].other, wires[1].other] = [wires[1], wires[0]];
  return wires;
}

export function connect(
  wire: Wire,
  options: Partial<Http2Options> & Pick<Http2Options, "open">,
): {
  readonly connection: Http2Connection;
  readonly failed: Promise<Http2Error>;
} {
  let connection: Http2Connection | undefined;
  const failed = new Promise<Http2Error>((failed) => {
    connection = new Http2Connection(wire, { ...LIMITS, ...options, failed });
  });
  assert(connection !== undefined);
  return { connection, failed };
}

export const turn = (): Promise<void> =>
  new Promise((resolve) => setTimeout(resolve));
