/**
 * Decodes the effects of a defined machine for operators.
 *
 * @module
 */
import { decodeCbor } from "../../codec/cbor.ts";
import { parseEffect } from "./calls.ts";
import { ALL, decodeKey, encodeKey } from "./store/keys.ts";
import type { Write } from "./store/store.ts";

/**
 * Returns an effect with its keys and rows as the handler saw them. Returns the
 * effect of another kind of machine unchanged.
 */
export function describeEffect(effect: unknown): unknown {
  try {
    const [{ error, value }, writes, events] = parseEffect(effect);
    return { result: value, error, writes: writes.map(describeWrite), events };
  } catch {
    return effect;
  }
}

function describeWrite(write: Write): object {
  const [table, sortKey] = write;
  if (write.length === 3) {
    if (write[2] === true) return { type: "rename", table, to: write[1] };
    const from = sortKey === ALL.from ? undefined : describeKey(sortKey);
    const to = write[2] === ALL.to ? undefined : describeKey(write[2]);
    return { type: "deleteRange", table, from, to };
  }
  const key = describeKey(sortKey);
  if (write.length === 2) return { type: "delete", table, key };
  const [, , version, bytes] = write;
  return { type: "set", table, key, version, row: decodeCbor(bytes) };
}

/** The bound of a range can lie between two keys, and is then shown as stored. */
function describeKey(sortKey: string): unknown {
  const key = decodeKey(sortKey);
  const isKey = ![key].flat().includes(NaN) && encodeKey(key) === sortKey;
  return isKey ? key : { sortKey };
}
