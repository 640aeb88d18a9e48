/**
 * Stores each entry as one row, or as several rows if the payload does not fit
 * into one value. See `rows.ts` for the format.
 *
 * @module
 */
import { crc32 } from "../../src/codec/checksum.ts";
import {
  ENTRY_CODE,
  entryFromPayload,
  entryPayload,
} from "../../src/codec/cbor.ts";
import type { Entry, GroupId, LogIndex } from "../../src/core/types.ts";
import { getSafeU64, joinBytes, setU64, viewOf } from "../../src/util/bytes.ts";
import { numberedKey, parseNumberedKey, PART } from "./keys.ts";
import type { KvRow, RowSet } from "./ordered_kv.ts";
import { ROW_OVERHEAD_BYTES, type RowCodec } from "./rows.ts";

const HEAD_BYTES = 17;
/**
 * Reused for every entry, because allocating a buffer costs more than filling
 * it.
 */
const HEAD = new Uint8Array(HEAD_BYTES);

/** How a storage splits entries into rows. */
export interface EntryRows {
  readonly codec: RowCodec;
  /** Maximum size of a value in the engine. */
  readonly valueBytes: number;
}

/** Encodes an entry as rows. Copies its bytes. */
export function encodeEntry(
  { codec, valueBytes }: EntryRows,
  group: GroupId,
  entry: Entry,
): RowSet[] {
  const payload = entryPayload(entry);
  const chunkBytes = valueBytes - ROW_OVERHEAD_BYTES;
  const firstBytes = Math.min(payload.length, chunkBytes - HEAD_BYTES);
  const view = viewOf(HEAD);
  HEAD[0] = ENTRY_CODE[entry.type];
  setU64(view, 1, entry.term);
  view.setUint32(9, payload.length, true);
  const isCut = firstBytes < payload.length;
  view.setUint32(13, isCut ? crc32(payload) : 0, true);
  const keyOf = (chunk: number) =>
    numberedKey(group, PART.entries, entry.index, chunk);
  const rows = [codec.set(keyOf(0), HEAD, payload.subarray(0, firstBytes))];
  for (let at = firstBytes; at < payload.length; at += chunkBytes) {
    const chunk = payload.subarray(at, at + chunkBytes);
    rows.push(codec.set(keyOf(rows.length), chunk));
  }
  return rows;
}

/** Joins the rows of entries. The rows may come in forward or reverse order. */
export class EntryAssembler {
  readonly #codec: RowCodec;
  /** Index of the entry that `#chunks` belongs to. */
  #index: LogIndex = 0;
  /**
   * Chunks by number. If the rows come in reverse order, the first chunk
   * arrives last.
   */
  #chunks: (Uint8Array | undefined)[] = [];

  constructor(codec: RowCodec) {
    this.#codec = codec;
  }

  /**
   * Takes the next row. Returns an entry if the row completes it. Ignores
   * chunks beyond the length of the entry.
   *
   * @throws {RaftError} `corrupt` if the row is damaged.
   */
  take([key, value]: KvRow): Entry | undefined {
    const codec = this.#codec;
    const { number, chunk } = codec.parse(key, () => parseNumberedKey(key));
    if (number !== this.#index) {
      this.#index = number;
      this.#chunks = [];
    }
    this.#chunks[chunk] = codec.body(key, value);
    const head = this.#chunks[0];
    // Either the first chunk has not been read yet, or the entry is already
    // complete and this chunk is left over from a longer entry.
    if (head === undefined || head.length === 0) return undefined;
    return codec.parse(key, () => this.#assemble(head));
  }

  #assemble(head: Uint8Array): Entry | undefined {
    if (head.length < HEAD_BYTES) {
      throw new Error(
        `Cannot read an entry: its row has only ${head.length} bytes`,
      );
    }
    const view = viewOf(head);
    const length = view.getUint32(9, true);
    const parts: Uint8Array[] = [];
    let bytes = 0;
    for (let at = 0; at === 0 || bytes < length; at++) {
      const chunk = this.#chunks[at];
      if (chunk === undefined) return undefined;
      const part = at === 0 ? chunk.subarray(HEAD_BYTES) : chunk;
      if (at > 0 && part.length === 0) break;
      parts.push(part);
      bytes += part.length;
    }
    const payload = joinBytes(parts);
    const checksum = parts.length > 1 ? crc32(payload) : 0;
    if (payload.length !== length || checksum !== view.getUint32(13, true)) {
      throw new Error(
        `Cannot read entry ${this.#index}: its payload of ${payload.length} bytes does not match the length ${length} and the checksum in its row`,
      );
    }
    this.#chunks = [new Uint8Array(0)];
    const term = getSafeU64(view, 1);
    return entryFromPayload(head[0] ?? 0, term, this.#index, payload);
  }
}
