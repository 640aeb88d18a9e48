/**
 * Encodes and decodes the state row of a group. This row determines which other
 * rows of the group are valid. See `rows.ts` for the format.
 *
 * @module
 */
import { crc32 } from "../../src/codec/checksum.ts";
import { decodeCbor, encodeCbor } from "../../src/codec/cbor.ts";
import type { LogBounds } from "../common/log_bounds.ts";
import type { AppliedConf, HardState, TermRun } from "../../src/core/types.ts";
import { getSafeU64, setU64, viewOf } from "../../src/util/bytes.ts";
import {
  appliedFromArray,
  appliedToArray,
  asArray,
  asInteger,
} from "../common/meta_arrays.ts";

/** The parts that the state refers to by length and checksum. */
export const LINKED = ["runs", "snapshotMeta", "conf"] as const;

/** One of the parts in {@linkcode LINKED}. */
export type LinkedPart = typeof LINKED[number];

/** The expected length and checksum of a part. */
export interface PartLink {
  /** Length in bytes, or 0 if the part does not exist. */
  readonly bytes: number;
  readonly checksum: number;
}

/** Describes the stored data of a snapshot. */
export interface SnapshotData {
  /** Unique among all snapshots of the group, at least 1. */
  readonly id: number;
  /** Length of the data. */
  readonly bytes: number;
  /** Length of each chunk. The last chunk can be shorter. */
  readonly chunkBytes: number;
  /** Combined checksum of all chunks. */
  readonly checksum: number;
}

/** The content of a state row. */
export interface StateRow {
  /** Bounds of the log, without the term runs, which have their own rows. */
  readonly bounds: Omit<LogBounds, "termRuns">;
  readonly hardState: HardState;
  readonly data: SnapshotData | undefined;
  readonly links: Readonly<Record<LinkedPart, PartLink>>;
}

/** The link to a part that does not exist. */
export const NO_LINK: PartLink = { bytes: 0, checksum: 0 };

/**
 * Body of the state row while the group's other rows are invalid. They are left
 * over from a destroyed group, or belong to an unfinished first write.
 */
export const DESTROYED_STATE: Uint8Array = new Uint8Array([0]);

const NUMBERS = 9;
const NUMBERS_AT = 2;
const CHUNKS_AT = NUMBERS_AT + 8 * NUMBERS;
const LINKS_AT = CHUNKS_AT + 8;
const STATE_BYTES = LINKS_AT + 8 * LINKED.length;

/** Encodes the body of a state row. */
export function encodeState(state: StateRow): Uint8Array {
  const { bounds, hardState, data, links } = state;
  const body = new Uint8Array(STATE_BYTES);
  const view = viewOf(body);
  body[0] = 1;
  body[1] = hardState.vote === null ? 0 : 1;
  const numbers = [
    bounds.id,
    hardState.term,
    hardState.vote ?? 0,
    hardState.commit,
    bounds.firstIndex,
    bounds.lastIndex,
    bounds.prevTerm,
    data?.id ?? 0,
    data?.bytes ?? 0,
  ];
  numbers.forEach((value, at) => setU64(view, NUMBERS_AT + 8 * at, value));
  view.setUint32(CHUNKS_AT, data?.chunkBytes ?? 0, true);
  view.setUint32(CHUNKS_AT + 4, data?.checksum ?? 0, true);
  LINKED.forEach((part, at) => {
    view.setUint32(LINKS_AT + 8 * at, links[part].bytes, true);
    view.setUint32(LINKS_AT + 8 * at + 4, links[part].checksum, true);
  });
  return body;
}

/**
 * Decodes the body of a state row. Returns `undefined` for a destroyed group.
 *
 * @throws {Error} If the body is malformed.
 */
export function decodeState(body: Uint8Array): StateRow | undefined {
  if (body.length === 1 && body[0] === 0) return undefined;
  if (body.length !== STATE_BYTES || body[0] !== 1) {
    throw new Error(
      `Cannot read a state: it has ${body.length} bytes and the first byte ${
        body[0]
      }, expected ${STATE_BYTES} bytes and the first byte 1`,
    );
  }
  const view = viewOf(body);
  const number = (at: number): number => getSafeU64(view, NUMBERS_AT + 8 * at);
  const link = (at: number): PartLink => ({
    bytes: view.getUint32(LINKS_AT + 8 * at, true),
    checksum: view.getUint32(LINKS_AT + 8 * at + 4, true),
  });
  return {
    bounds: {
      id: number(0),
      firstIndex: number(4),
      lastIndex: number(5),
      prevTerm: number(6),
    },
    hardState: {
      term: number(1),
      vote: body[1] === 1 ? number(2) : null,
      commit: number(3),
    },
    data: number(7) === 0 ? undefined : {
      id: number(7),
      bytes: number(8),
      chunkBytes: view.getUint32(CHUNKS_AT, true),
      checksum: view.getUint32(CHUNKS_AT + 4, true),
    },
    links: { runs: link(0), snapshotMeta: link(1), conf: link(2) },
  };
}

/** Returns the length and the checksum of the encoded part `bytes`. */
export function linkTo(bytes: Uint8Array): PartLink {
  return { bytes: bytes.length, checksum: crc32(bytes) };
}

/** Encodes term runs. Returns an empty array for an empty log. */
export function encodeRuns(runs: readonly TermRun[]): Uint8Array {
  return runs.length === 0 ? new Uint8Array(0) : encodeCbor(
    runs.map(({ term, firstIndex }) => [term, firstIndex]),
  );
}

/** Reverses {@linkcode encodeRuns}. @throws {Error} If malformed. */
export function decodeRuns(bytes: Uint8Array): TermRun[] {
  return bytes.length === 0 ? [] : asArray(decodeCbor(bytes)).map((run) => {
    const [term, firstIndex] = asArray(run);
    return { term: asInteger(term), firstIndex: asInteger(firstIndex) };
  });
}

/** Encodes a configuration. Returns an empty array for `undefined`. */
export function encodeConf(applied: AppliedConf | undefined): Uint8Array {
  return applied ? encodeCbor(appliedToArray(applied)) : new Uint8Array(0);
}

/** Reverses {@linkcode encodeConf}. @throws {Error} If malformed. */
export function decodeConf(bytes: Uint8Array): AppliedConf | undefined {
  return bytes.length === 0 ? undefined : appliedFromArray(decodeCbor(bytes));
}
