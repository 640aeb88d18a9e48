/**
 * Converts bytes from an engine into plain arrays.
 *
 * @module
 */
import { copyBytes } from "../../src/util/bytes.ts";
import { isInstance } from "../../src/util/realm.ts";
import { RaftError } from "../../src/contracts/errors.ts";

/**
 * Returns the bytes as a plain array with its own buffer.
 *
 * @throws {RaftError} `corrupt` if `value` does not contain bytes.
 */
export function toOwnBytes(name: string, value: unknown): Uint8Array {
  if (isInstance(value, ArrayBuffer)) return new Uint8Array(value);
  if (isInstance(value, Uint8Array)) {
    const isPlain = Object.getPrototypeOf(value) === Uint8Array.prototype &&
      value.byteLength === value.buffer.byteLength;
    return isPlain ? value : copyBytes(value);
  }
  throw new RaftError(
    "corrupt",
    `Cannot read "${name}": a row holds a ${typeof value}, expected bytes`,
    { file: name, offset: 0 },
  );
}
