/**
 * Limits the size of an application's value before anything else walks it.
 * Shared references can make a tiny value enormous: 60 levels of `[x, x]` have
 * 2^60 items for an encoder, a recursive schema or a deep copy.
 *
 * @module
 */
import { MAX_DEPTH, tooDeepError } from "./cbor_writer.ts";

/** The limit where `maxEntryBytes` does not apply, as for a query's answer. */
export const MAX_VALUE_BYTES: number = 64 << 20;

/** Smaller parts are cheaper to measure again than to remember. */
const MIN_REMEMBERED_BYTES = 16_384;

export class TooLargeError extends RangeError {
  override readonly name = "TooLargeError";
  /** The part of the message that follows "has". */
  readonly excess: string;

  constructor(bytes: number, maxBytes: number) {
    const excess = `at least ${bytes} bytes, expected at most ${maxBytes}`;
    super(`The value has ${excess}`);
    this.excess = excess;
  }
}

interface Walk {
  bytes: number;
  readonly maxBytes: number;
  sizes: Map<object, number> | undefined;
}

/**
 * Returns a lower bound of the encoded size. Does not look into instances of
 * classes, which a schema may still convert to plain data.
 *
 * @throws {TooLargeError} As soon as the bound exceeds `maxBytes`.
 * @throws {NotPlainError} If the value is nested too deeply or is cyclic.
 */
export function checkSize(value: unknown, maxBytes: number): number {
  const walk: Walk = { bytes: 0, maxBytes, sizes: undefined };
  addValue(walk, value, 0);
  return walk.bytes;
}

function addValue(walk: Walk, value: unknown, depth: number): void {
  walk.bytes += 1;
  if (typeof value === "string") walk.bytes += value.length;
  else if (typeof value === "bigint") {
    walk.bytes += value.toString(16).length >> 1;
  } else if (typeof value === "object" && value !== null) {
    const known = walk.sizes?.get(value);
    if (known === undefined) addContent(walk, value, depth + 1);
    else walk.bytes += known;
  }
  if (walk.bytes > walk.maxBytes) {
    throw new TooLargeError(walk.bytes, walk.maxBytes);
  }
}

function addContent(walk: Walk, value: object, depth: number): void {
  if (depth > MAX_DEPTH) throw tooDeepError(MAX_DEPTH);
  const start = walk.bytes;
  if (ArrayBuffer.isView(value)) {
    walk.bytes += value.byteLength;
  } else if (Array.isArray(value)) {
    for (const item of value) addValue(walk, item, depth);
  } else if (isRecord(value)) {
    for (const key of Object.keys(value)) {
      walk.bytes += key.length;
      addValue(walk, value[key], depth);
    }
  } else if (value instanceof Map || value instanceof Set) {
    for (const [key, item] of value.entries()) {
      if (value instanceof Map) addValue(walk, key, depth);
      addValue(walk, item, depth);
    }
  } else if (value instanceof ArrayBuffer) {
    walk.bytes += value.byteLength;
  }
  const bytes = walk.bytes - start;
  if (bytes >= MIN_REMEMBERED_BYTES) {
    (walk.sizes ??= new Map()).set(value, bytes);
  }
}

function isRecord(value: object): value is Readonly<Record<string, unknown>> {
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

/** Returns the code of the `RaftError` for an input that was refused. */
export function classifyRefusal(cause: unknown): "tooLarge" | "invalidCommand" {
  return cause instanceof TooLargeError ? "tooLarge" : "invalidCommand";
}
