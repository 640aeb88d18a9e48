/**
 * Encodes and decodes the row of an unfinished snapshot, so that the
 * snapshot can be resumed. See `rows.ts` for the format.
 *
 * @module
 */
import { decodeCbor, encodeCbor } from "../../src/codec/cbor.ts";
import type { SnapshotMeta } from "../../src/core/types.ts";
import { isSameBytes } from "../../src/util/bytes.ts";
import { snapshotToArray } from "../common/meta_arrays.ts";
import { parseConfState } from "../../src/codec/schema.ts";

/** An unfinished snapshot. */
export interface PartialSnapshot {
  /** Id that is part of the keys of the stored chunks. */
  readonly id: number;
  /** Identifies the exact bytes of the snapshot. */
  readonly token: string;
  readonly chunkBytes: number;
  readonly meta: SnapshotMeta;
}

/** Encodes the body of a row. */
export function encodePartial(
  { id, token, chunkBytes, meta }: PartialSnapshot,
): Uint8Array {
  return encodeCbor([id, token, chunkBytes, ...snapshotToArray(meta)]);
}

/** Decodes the body of a row. Returns `undefined` if it is malformed. */
export function decodePartial(body: Uint8Array): PartialSnapshot | undefined {
  const value: unknown = decodeCbor(body);
  if (!Array.isArray(value)) return undefined;
  const [id, token, chunkBytes, index, term, conf]: unknown[] = value;
  if (
    typeof id !== "number" || typeof token !== "string" ||
    typeof chunkBytes !== "number" || typeof index !== "number" ||
    typeof term !== "number"
  ) return undefined;
  const meta = { index, term, conf: parseConfState(conf) };
  return { id, token, chunkBytes, meta };
}

/** True if a partial snapshot has the given token and metadata. */
export function matchesPartial(
  partial: PartialSnapshot,
  wanted: { readonly token: string; readonly meta: SnapshotMeta },
): boolean {
  return isSameBytes(
    encodePartial(partial),
    encodePartial({ ...partial, token: wanted.token, meta: wanted.meta }),
  );
}
