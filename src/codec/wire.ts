/**
 * Frames, the unit of the network protocol. A frame has four bytes for the
 * length, one byte for version and kind, and one CBOR item. The length does not
 * include its own four bytes.
 *
 * @module
 */
import { scanCbor } from "./cbor_scan.ts";
import { CborWriter } from "./cbor_writer.ts";
import { decodeCbor, decodeStrictCbor } from "./cbor.ts";
import { RaftError } from "../contracts/errors.ts";
import {
  describeSchemaError,
  MAX_FRAME_ENVELOPES,
  parseFrameItems,
  type ProtocolRange,
} from "./schema.ts";
import { MINOR_RELEASE, protocolVersions } from "./minor_release.ts";
import { Slab } from "./slab.ts";
import {
  readEnvelope,
  SMALL_BUFFER_BYTES,
  writeEnvelope,
} from "./wire_messages.ts";
import type { Envelope } from "../contracts/transport.ts";

/** Length of the header, which precedes the CBOR item. */
export const FRAME_HEADER_BYTES = 5;

/**
 * Default for the maximum length of a frame. Twice the default maximum size of
 * an entry.
 */
export const DEFAULT_MAX_FRAME_BYTES: number = 16 << 20;

/** Maximum length of handshake frames, which come from unknown peers. */
export const MAX_HANDSHAKE_BYTES = 4_096;

/** The supported protocol versions. */
export const PROTOCOL_VERSIONS: ProtocolRange = protocolVersions(MINOR_RELEASE);

/**
 * The byte after the length, with the version in the upper half and the kind in
 * the lower half. Handshake frames have version 0, because they never change.
 */
export const FRAME_KIND = {
  hello: 0x01,
  accept: 0x02,
  refusal: 0x03,
  /** The next three kinds are for connections with a shared secret. */
  diallerProof: 0x04,
  acceptorProof: 0x05,
  record: 0x06,
  /** Replaces `accept` if the dialler only asks for the acceptor's address. */
  address: 0x07,
  messages: 0x11,
  /** Contains 0, or {@linkcode IDLE}. */
  ping: 0x12,
  /** Contains 0, {@linkcode RECEIVING} or {@linkcode IDLE}. */
  pong: 0x13,
  snapshotStart: 0x14,
  snapshotChunk: 0x15,
  snapshotEnd: 0x16,
  snapshotAck: 0x17,
  snapshotWanted: 0x18,
} as const;

/**
 * Payload of an unsolicited pong, which reports that the peer is still
 * receiving the frames ahead of the next ping.
 */
export const RECEIVING = 1;

/**
 * Payload of the ping that precedes closing an idle connection, and of its
 * pong. Unlike other pongs, this one identifies its ping, and so proves that
 * all earlier frames were delivered.
 */
export const IDLE = 2;

/**
 * Maximum number of CBOR items in a frame. The largest message has 262,144
 * entries with three items each. The limit leaves 262,144 items for all other
 * data in the frame.
 */
const MAX_FRAME_ITEMS = 1 << 20;
const LIMITS = { maxDepth: 7, maxItems: MAX_FRAME_ITEMS } as const;
const CONTROL_LIMITS = { maxDepth: 6, maxItems: 1 << 20 } as const;

/**
 * Length of the CBOR head of the envelope array. The head always has a two-byte
 * count, so that the count can be filled in at the end.
 */
const ENVELOPES_HEAD_BYTES = 3;
const FRAME_START_BYTES = FRAME_HEADER_BYTES + ENVELOPES_HEAD_BYTES;

/** Options of {@linkcode writeFrames} and {@linkcode decodeFrame}. */
export interface FrameLimits {
  /** Maximum length of a frame. Default {@linkcode DEFAULT_MAX_FRAME_BYTES}. */
  readonly maxFrameBytes?: number | undefined;
}

/**
 * Appends envelopes to `writer` in as few frames as the limits allow. Writes
 * either all envelopes or none.
 *
 * @returns `true` if they were written, `false` if a single envelope is too
 * large.
 */
export function writeFrames(
  writer: CborWriter,
  envelopes: readonly Envelope[],
  limits: FrameLimits = {},
): boolean {
  const maxBytes = limits.maxFrameBytes ?? DEFAULT_MAX_FRAME_BYTES;
  const undo = writer.length;
  let start = beginFrame(writer);
  let firstItem = writer.items;
  let count = 0;
  for (const envelope of envelopes) {
    const envelopeStart = writer.length;
    const envelopeItems = writer.items;
    const isAllowed = writeEnvelope(writer, envelope);
    count++;
    const fitsThisFrame = writer.length - start - 4 <= maxBytes &&
      writer.items - firstItem < MAX_FRAME_ITEMS &&
      count <= MAX_FRAME_ENVELOPES;
    if (isAllowed && fitsThisFrame) continue;
    const fitsNewFrame = count > 1 &&
      writer.length - envelopeStart + FRAME_START_BYTES - 4 <= maxBytes &&
      writer.items - envelopeItems < MAX_FRAME_ITEMS;
    if (!isAllowed || !fitsNewFrame) {
      writer.truncate(undo);
      return false;
    }
    writer.insert(envelopeStart, FRAME_START_BYTES);
    endFrame(writer, start, envelopeStart, count - 1);
    start = envelopeStart;
    firstItem = envelopeItems;
    count = 1;
  }
  endFrame(writer, start, writer.length, count);
  return true;
}

function beginFrame(writer: CborWriter): number {
  const start = writer.length;
  writer.reserve(FRAME_START_BYTES);
  return start;
}

function endFrame(
  writer: CborWriter,
  start: number,
  end: number,
  count: number,
): void {
  writer.patch(start, 4, end - start - 4);
  writer.patchByte(start + 4, FRAME_KIND.messages);
  writer.patchByte(start + FRAME_HEADER_BYTES, 0x99);
  writer.patch(start + FRAME_HEADER_BYTES + 1, 2, count);
}

/**
 * Encodes envelopes as exactly one frame.
 *
 * @throws {RaftError} `frameTooLarge` if they do not fit into one frame.
 */
export function encodeFrame(
  envelopes: readonly Envelope[],
  limits: FrameLimits = {},
): Uint8Array {
  const writer = new CborWriter();
  const isWritten = writeFrames(writer, envelopes, limits);
  const frame = writer.finish();
  if (isWritten && readLength(frame, 0) + 4 === frame.length) return frame;
  throw new RaftError(
    "frameTooLarge",
    `Cannot encode a frame: ${envelopes.length} envelopes do not fit into one frame`,
  );
}

/** Encodes plain data as a frame of any kind except messages. */
export function encodeControlFrame(kind: number, value: unknown): Uint8Array {
  const writer = new CborWriter();
  writer.reserve(FRAME_HEADER_BYTES);
  writer.value(value);
  writer.patch(0, 4, writer.length - 4);
  writer.patchByte(4, kind);
  return writer.finish();
}

/** Reads the length from the first four bytes of a frame. */
export function readLength(bytes: Uint8Array, at: number): number {
  return (bytes[at] ?? 0) * 0x100_0000 + ((bytes[at + 1] ?? 0) << 16) +
    ((bytes[at + 2] ?? 0) << 8) + (bytes[at + 3] ?? 0);
}

/**
 * Decodes one frame of messages. The result shares no memory with `frame`
 * (H121).
 *
 * @throws {RaftError} Only `frameTooLarge` or `malformedFrame`.
 */
export function decodeFrame(
  frame: Uint8Array,
  limits: FrameLimits = {},
): Envelope[] {
  const maxBytes = limits.maxFrameBytes ?? DEFAULT_MAX_FRAME_BYTES;
  if (frame.length < FRAME_HEADER_BYTES) {
    throw malformed("it is shorter than its header");
  }
  const declared = readLength(frame, 0);
  if (declared > maxBytes) {
    throw new RaftError(
      "frameTooLarge",
      `Cannot decode a frame: it declares ${declared} bytes, expected at most ${maxBytes}`,
    );
  }
  if (declared !== frame.length - 4) {
    throw malformed(`it declares ${declared} bytes, found ${frame.length - 4}`);
  }
  if (frame[4] !== FRAME_KIND.messages) {
    throw malformed(`its kind is ${frame[4]}, expected messages`);
  }
  return decodeEnvelopes(frame.subarray(FRAME_HEADER_BYTES), { owned: false });
}

/** Small frames share buffers, because a new buffer costs as much as decoding. */
const smallFrames = new Slab({
  maxBytes: SMALL_BUFFER_BYTES,
  maxShared: SMALL_BUFFER_BYTES / 2,
});

/** Ownership of the bytes passed to {@linkcode decodeEnvelopes}. */
export interface Ownership {
  /** True if the bytes never change again, so the result may share them. */
  readonly owned: boolean;
}

/**
 * Decodes the CBOR item of a frame of messages.
 *
 * @throws {RaftError} Only `malformedFrame`.
 */
export function decodeEnvelopes(
  body: Uint8Array,
  { owned }: Ownership,
): Envelope[] {
  try {
    const { hasBytes } = scanCbor(body, LIMITS);
    // Byte fields are decoded as views, so they need a buffer that is never
    // reused.
    const source = hasBytes && !owned ? smallFrames.copy(body) : body;
    return parseFrameItems(decodeCbor(source)).map(readEnvelope);
  } catch (error) {
    throw malformed(describeSchemaError(error), error);
  }
}

/**
 * Decodes the CBOR item of a frame that does not contain messages.
 *
 * @param parse Validates the decoded value.
 * @throws {RaftError} `malformedFrame`.
 */
export function decodeControl<T>(
  body: Uint8Array,
  parse: (value: unknown) => T,
): T {
  try {
    return parse(decodeStrictCbor(body, CONTROL_LIMITS));
  } catch (error) {
    throw malformed(describeSchemaError(error), error);
  }
}

function malformed(what: string, cause?: unknown): RaftError {
  return new RaftError("malformedFrame", `Cannot decode a frame: ${what}`, {
    cause,
  });
}
