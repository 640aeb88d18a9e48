/**
 * Encodes and decodes the draft row of an unfinished snapshot, so that the
 * snapshot can be resumed. See `rows.ts` for the format.
 *
 * @module
 */
import {
  confStateFromArray,
  confStateToArray,
  decodeCbor,
  encodeCbor,
} from "../../src/codec/cbor.ts";
import type { SnapshotMeta } from "../../src/core/types.ts";
import { isSameBytes } from "../../src/util/bytes.ts";

/** An unfinished snapshot. */
export interface Draft {
  /** Id that is part of the keys of the stored pieces. */
  readonly id: number;
  /** Identifies the exact bytes of the snapshot. */
  readonly token: string;
  readonly pieceBytes: number;
  readonly meta: SnapshotMeta;
}

/** Encodes the body of a draft row. */
export function encodeDraft(
  { id, token, pieceBytes, meta }: Draft,
): Uint8Array {
  const { index, term, conf } = meta;
  const parts = [id, token, pieceBytes, index, term, confStateToArray(conf)];
  return encodeCbor(parts);
}

/** Decodes the body of a draft row. Returns `undefined` if it is malformed. */
export function decodeDraft(body: Uint8Array): Draft | undefined {
  const value: unknown = decodeCbor(body);
  if (!Array.isArray(value)) return undefined;
  const [id, token, pieceBytes, index, term, conf]: unknown[] = value;
  if (
    typeof id !== "number" || typeof token !== "string" ||
    typeof pieceBytes !== "number" || typeof index !== "number" ||
    typeof term !== "number"
  ) return undefined;
  const meta = { index, term, conf: confStateFromArray(conf) };
  return { id, token, pieceBytes, meta };
}

/** True if a draft has the wanted token and metadata. */
export function isDraftOf(
  draft: Draft,
  wanted: { readonly token: string; readonly meta: SnapshotMeta },
): boolean {
  return isSameBytes(
    encodeDraft(draft),
    encodeDraft({ ...draft, token: wanted.token, meta: wanted.meta }),
  );
}
