/**
 * Snapshot metadata and applied configurations as CBOR arrays. The write-ahead
 * log and the key-value storage use the same form.
 *
 * @module
 */

import { confStateToArray } from "../../src/codec/cbor.ts";
import type { AppliedConf, SnapshotMeta } from "../../src/core/types.ts";
import { parseConfState } from "../../src/codec/schema.ts";

/** Returns `[index, term, conf]`. */
export function snapshotToArray(
  { index, term, conf }: SnapshotMeta,
): unknown[] {
  return [index, term, confStateToArray(conf)];
}

/** The inverse of {@linkcode snapshotToArray}. Throws if it is malformed. */
export function snapshotFromArray(value: unknown): SnapshotMeta {
  const [index, term, conf] = asArray(value);
  return {
    index: asInteger(index),
    term: asInteger(term),
    conf: parseConfState(conf),
  };
}

/** Returns `[index, conf]`. */
export function appliedToArray({ index, conf }: AppliedConf): unknown[] {
  return [index, confStateToArray(conf)];
}

/** The inverse of {@linkcode appliedToArray}. Throws if it is malformed. */
export function appliedFromArray(value: unknown): AppliedConf {
  const [index, conf] = asArray(value);
  return { index: asInteger(index), conf: parseConfState(conf) };
}

/** Returns `value`, or throws if it is not an array. */
export function asArray(value: unknown): readonly unknown[] {
  if (Array.isArray(value)) return value;
  throw new Error(
    `Cannot read metadata: found ${typeof value}, expected an array`,
  );
}

/** Returns `value`, or throws if it is not a safe integer. */
export function asInteger(value: unknown): number {
  if (typeof value === "number" && Number.isSafeInteger(value)) return value;
  throw new Error(
    `Cannot read metadata: found ${value}, expected a safe integer`,
  );
}
