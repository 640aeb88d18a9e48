/**
 * Defines the values of format version 1. Integers are unsigned and little
 * endian. Every value begins with a checksum of its body. The seed of the
 * checksum depends on the key and, except for the identity, on the storage id.
 * A row that was moved or copied from other data is therefore invalid (H60,
 * H61).
 *
 * ```text
 * any row    u32 CRC-32 of the body, body
 * identity   "BALSAKVS", u32 version, 16 bytes storage id, deployment (UTF-8)
 * epoch      u64 number of the opening
 * marker     u32 chunks, u32 checksum of the whole journal
 * journal    operations, split into chunks at any position:
 *            u32 length of the key, key, then u32 0 to delete the row, or
 *            u32 1 + length of the value, value to set the row
 * state      u8 1, or 0 if the group was destroyed; u8 1 if there is a vote;
 *            u64 member id, term, vote, commit, firstIndex, lastIndex, term before
 *            firstIndex; of the snapshot data: u64 id (0 if there is none),
 *            u64 length, u32 length of a chunk, u32 checksum of the chunks' checksums;
 *            of runs, snapshot metadata and configuration: u32 length (0 if
 *            there is none), u32 checksum
 * runs       CBOR [[term, firstIndex]…]
 * meta       CBOR [index, term, configuration]
 * conf       CBOR [index, configuration]
 * partial    CBOR [id, token, length of a chunk, index, term, configuration]
 * snapshot   data of a chunk; all chunks but the last have the same size
 * entry      chunk 0: u8 type, u64 term, u32 length of the payload, u32 checksum of
 *            the payload (0 if there is only one chunk), payload;
 *            further chunks: payload
 * ```
 *
 * Runs, metadata and configuration are split into chunks of the maximum value
 * size. These rows are obsolete and ignored:
 * - entries outside `[firstIndex, lastIndex]`,
 * - snapshots other than the one in the state, and
 * - chunks beyond the length in the state or entry.
 *
 * @module
 */
import { crc32Range } from "../../src/codec/checksum.ts";
import { messageOf } from "../../src/contracts/errors.ts";
import { corruption } from "./errors.ts";
import { joinBytes, viewOf } from "../../src/util/bytes.ts";
import type { RowSet } from "./ordered_kv.ts";

/** Length of the checksum, which precedes the body of every value. */
export const ROW_OVERHEAD_BYTES = 4;

const NO_CHECKSUM = new Uint8Array(ROW_OVERHEAD_BYTES);

/** Adds and verifies the checksums of rows. */
export class RowCodec {
  readonly #name: string;
  readonly #seed: number;

  /**
   * Creates a codec.
   *
   * @param name Name of the data, for error messages.
   * @param seed Checksum of the data's storage id; 0 for the identity row.
   */
  constructor(name: string, seed: number) {
    this.#name = name;
    this.#seed = seed;
  }

  /**
   * Creates the operation that sets a row. `parts` are joined to form the body.
   */
  set(key: Uint8Array, ...parts: readonly Uint8Array[]): RowSet {
    const value = joinBytes([NO_CHECKSUM, ...parts]);
    const checksum = this.#checksum(key, value);
    viewOf(value).setUint32(0, checksum, true);
    return { type: "set", key, value };
  }

  /**
   * Verifies a row and returns its body as a view of `value`.
   *
   * @throws {RaftError} `corrupt` if the row is missing or damaged.
   */
  body(key: Uint8Array, value: Uint8Array | undefined): Uint8Array {
    if (value === undefined) throw this.corrupt(key, "it is missing");
    if (!this.isIntact(key, value)) {
      throw this.corrupt(key, "its checksum is wrong");
    }
    return value.subarray(ROW_OVERHEAD_BYTES);
  }

  /** True if the checksum of a row is correct. */
  isIntact(key: Uint8Array, value: Uint8Array): boolean {
    return value.length >= ROW_OVERHEAD_BYTES &&
      viewOf(value).getUint32(0, true) === this.#checksum(key, value);
  }

  /** Runs `read` and converts its errors to `corrupt`. */
  parse<T>(key: Uint8Array, read: () => T): T {
    try {
      return read();
    } catch (error) {
      throw this.corrupt(key, messageOf(error), error);
    }
  }

  /** Creates the `corrupt` error for a row. */
  corrupt(key: Uint8Array, what: string, cause?: unknown): Error {
    return corruption(this.#name, key, what, cause);
  }

  #checksum(key: Uint8Array, value: Uint8Array): number {
    const seed = crc32Range(key, 0, key.length, this.#seed);
    return crc32Range(value, ROW_OVERHEAD_BYTES, value.length, seed);
  }
}
