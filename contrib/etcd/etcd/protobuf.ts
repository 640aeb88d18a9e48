/**
 * Encodes and decodes messages as protobuf.
 *
 * @module
 */
import {
  type Field,
  fieldsOf,
  isDefault,
  type Message,
  type MessageName,
  missing,
  type Reply,
  toId,
} from "./messages.ts";
import { EtcdError, etcdError, Status } from "./errors.ts";
import type { Format } from "./service.ts";

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** The wire types that fields can have. */
const WIRE = { varint: 0, fixed64: 1, bytes: 2, fixed32: 5 } as const;
/** Maximum depth of nested messages. */
const MAX_DEPTH = 140;
/**
 * Maximum number of list items and nested messages in a message. Without this
 * limit, a message full of empty messages would block the event loop.
 */
const MAX_ITEMS = 20_000;
const HIGH = 0x1_0000_0000;
/** Size of the header of a frame: a zero byte and the length of the message. */
export const PREFIX_BYTES = 5;

/** The format of gRPC. */
export const PROTOBUF: Format<Uint8Array> = {
  decode,
  encode: encodeFrame,
  join(frames) {
    const messages = frames.map((frame) => frame.subarray(PREFIX_BYTES));
    const length = messages.reduce((sum, { length }) => sum + length, 0);
    const joined = new Uint8Array(PREFIX_BYTES + length);
    new DataView(joined.buffer).setUint32(1, length);
    let at = PREFIX_BYTES;
    for (const message of messages) {
      joined.set(message, at);
      at += message.length;
    }
    return joined;
  },
};

/**
 * Decodes a message. Skips unknown fields.
 *
 * @throws {EtcdError} `InvalidArgument` if the bytes are not a valid message.
 */
export function decode<N extends MessageName>(
  name: N,
  bytes: Uint8Array,
): Message<N>;
export function decode(name: MessageName, bytes: Uint8Array): object {
  return new Reader(bytes).message(fieldsOf(name), bytes.length, 0);
}

/**
 * Encodes a message as a gRPC frame: a zero byte, the length in four bytes, and
 * the message.
 */
export function encodeFrame<N extends MessageName>(
  name: N,
  message: Reply<N>,
): Uint8Array {
  const writer = new Writer();
  writer.message(fieldsOf(name), message);
  return writer.frame();
}

/** Returns the length of a received message as protobuf. */
export function encodedBytes(name: MessageName, message: object): number {
  const writer = new Writer();
  writer.message(fieldsOf(name), message);
  return writer.frame().length - PREFIX_BYTES;
}

class Reader {
  readonly #bytes: Uint8Array;
  #at = 0;
  /** Number of list items and nested messages in the whole message. */
  #items = 0;
  /** The upper half of the last integer. */
  #high = 0;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
  }

  message(fields: readonly Field[], end: number, depth: number): object {
    if (depth > MAX_DEPTH) throw malformed("it is nested too deeply");
    const found: Record<string, unknown> = {};
    for (const field of fields) found[field.name] = missing(field);
    while (this.#at < end) {
      const tag = this.#low();
      const wire = tag & 7;
      const field = fields.find(({ number }) => number === tag >>> 3);
      if (field === undefined) this.#skip(wire, end);
      else if (field.isList) {
        const list = found[field.name];
        if (!Array.isArray(list)) throw malformed("a list is damaged");
        // A list of numbers can be packed into one field.
        const isPacked = wire === WIRE.bytes && field.values !== undefined;
        const last = isPacked ? this.#end(end) : this.#at + 1;
        while (this.#at < last) {
          list.push(
            this.#value(field, isPacked ? WIRE.varint : wire, end, depth),
          );
        }
      } else found[field.name] = this.#value(field, wire, end, depth);
    }
    if (this.#at > end) throw malformed("it ends too early");
    return found;
  }

  #value(field: Field, wire: number, end: number, depth: number): unknown {
    const { fields, isList, type, values } = field;
    if ((isList || fields !== undefined) && ++this.#items > MAX_ITEMS) {
      throw etcdError("tooManyOperations");
    }
    const isNumber = fields === undefined && type !== "bytes" &&
      type !== "string";
    if (wire !== (isNumber ? WIRE.varint : WIRE.bytes)) {
      throw malformed(`the field ${field.jsonName} has the wrong wire type`);
    }
    if (isNumber) {
      const low = this.#low();
      if (type === "bool") return low !== 0 || this.#high !== 0;
      if (values !== undefined) return valueAt(field, low);
      if (type === "id") return toId(BigInt(this.#high) << 32n | BigInt(low));
      return (type === "int64" ? this.#high | 0 : this.#high) * HIGH + low;
    }
    const last = this.#end(end);
    if (fields !== undefined) return this.message(fields, last, depth + 1);
    const bytes = this.#bytes.subarray(this.#at, last);
    this.#at = last;
    return type === "string" ? decoder.decode(bytes) : bytes;
  }

  /** Reads the length of a field. Returns the position after the field. */
  #end(limit: number): number {
    const length = this.#low();
    const end = this.#at + length;
    if (end > limit || this.#high !== 0) throw malformed("it ends too early");
    return end;
  }

  #skip(wire: number, end: number): void {
    if (wire === WIRE.varint) this.#low();
    else if (wire === WIRE.bytes) this.#at = this.#end(end);
    else if (wire === WIRE.fixed64) this.#at += 8;
    else if (wire === WIRE.fixed32) this.#at += 4;
    else throw malformed(`the type ${wire} of a field is unknown`);
  }

  /**
   * Reads a varint. Returns its low 32 bits, and stores the rest in `#high`.
   */
  #low(): number {
    let low = 0;
    this.#high = 0;
    for (let shift = 0; shift < 70; shift += 7) {
      const byte = this.#bytes[this.#at++];
      if (byte === undefined) throw malformed("it ends too early");
      const bits = byte & 0x7f;
      if (shift < 28) low |= bits << shift;
      else if (shift === 28) {
        low |= bits << 28;
        this.#high = bits >>> 4;
      } else this.#high |= bits << (shift - 32);
      if (byte < 0x80) {
        this.#high >>>= 0;
        return low >>> 0;
      }
    }
    throw malformed("an integer is too long");
  }
}

/** Returns a value of an enumeration by its number. */
export function valueAt({ jsonName, values = [] }: Field, at: number): string {
  const value = values[at];
  if (value === undefined) {
    throw malformed(`the field ${jsonName} has the unknown value ${at}`);
  }
  return value;
}

export function malformed(what: string): EtcdError {
  return new EtcdError(Status.InvalidArgument, `malformed request: ${what}`);
}

/** The initial buffer of every message, reused to avoid an allocation. */
const SCRATCH = new Uint8Array(16_384);

/** Writes backwards, so that a message's length is known before its prefix. */
class Writer {
  #bytes = SCRATCH;
  #at = SCRATCH.length;

  message(fields: readonly Field[], message: object): void {
    for (let at = fields.length - 1; at >= 0; at--) {
      const field = fields[at];
      if (field === undefined) continue;
      const value: unknown = Reflect.get(message, field.name);
      if (Array.isArray(value)) {
        for (let at = value.length - 1; at >= 0; at--) {
          this.#field(field, value[at]);
        }
      } else if (!isDefault(field, value)) this.#field(field, value);
    }
  }

  frame(): Uint8Array {
    const length = this.#bytes.length - this.#at;
    this.#reserve(5);
    new DataView(this.#bytes.buffer).setUint32(this.#at + 1, length);
    this.#bytes[this.#at] = 0;
    return this.#bytes === SCRATCH
      ? SCRATCH.slice(this.#at)
      : this.#bytes.subarray(this.#at);
  }

  #field({ fields, number, values }: Field, value: unknown): void {
    if (typeof value === "boolean") this.#varint(Number(value));
    else if (typeof value === "number" || typeof value === "bigint") {
      this.#varint(value);
    } else if (values !== undefined) this.#varint(values.indexOf(`${value}`));
    else {
      const end = this.#at - this.#bytes.length;
      if (typeof value === "string") this.#copy(encoder.encode(value));
      else if (value instanceof Uint8Array) this.#copy(value);
      else if (typeof value === "object" && value !== null) {
        this.message(fields ?? [], value);
      }
      this.#varint(end - (this.#at - this.#bytes.length));
      return this.#varint(number << 3 | WIRE.bytes);
    }
    this.#varint(number << 3 | WIRE.varint);
  }

  #copy(bytes: Uint8Array): void {
    this.#reserve(bytes.length);
    this.#bytes.set(bytes, this.#at);
  }

  #varint(value: number | bigint): void {
    if (typeof value === "bigint" || value < 0) {
      // Negative numbers take ten bytes.
      return this.#longVarint(BigInt.asUintN(64, BigInt(value)));
    }
    let length = 1;
    for (let limit = 0x80; value >= limit; limit *= 0x80) length++;
    this.#reserve(length);
    let at = this.#at;
    let rest = value;
    for (; rest >= 0x80; rest = Math.floor(rest / 0x80)) {
      this.#bytes[at++] = rest & 0x7f | 0x80;
    }
    this.#bytes[at] = rest;
  }

  #longVarint(value: bigint): void {
    const bytes: number[] = [];
    let rest = value;
    for (; rest >= 0x80n; rest >>= 7n) bytes.push(Number(rest & 0x7fn) | 0x80);
    this.#copy(Uint8Array.of(...bytes, Number(rest)));
  }

  /**
   * Moves the start by `length` bytes, and enlarges the buffer if necessary.
   */
  #reserve(length: number): void {
    if (length > this.#at) {
      const used = this.#bytes.subarray(this.#at);
      const size = Math.max(2 * this.#bytes.length, used.length + 2 * length);
      this.#bytes = new Uint8Array(size);
      this.#at = size - used.length;
      this.#bytes.set(used, this.#at);
    }
    this.#at -= length;
  }
}
