/**
 * Decodes the effects of a defined machine for operators.
 *
 * @module
 */
import { decodeCbor } from "../../codec/cbor.ts";
import { parseEffect } from "./calls.ts";
import { ALL, decodeKey, encodeKey } from "./store/keys.ts";
import type { Write } from "./store/writes.ts";

/**
 * Returns an effect with its keys and rows as the handler saw them. Returns the
 * effect of another kind of machine unchanged.
 */
export function describeEffect(effect: unknown): unknown {
  try {
    const { reply: { error, value }, writes, events } = parseEffect(effect);
    return { result: value, error, writes: writes.map(describeWrite), events };
  } catch {
    return effect;
  }
}

function describeWrite(write: Write): object {
  const { table, type } = write;
  if (type === "rename") return write;
  if (type === "deleteRange") {
    const from = write.from === ALL.from ? undefined : describeKey(write.from);
    const to = write.to === ALL.to ? undefined : describeKey(write.to);
    return { type, table, from, to };
  }
  const key = describeKey(write.key);
  if (type === "delete") return { type, table, key };
  const row = decodeCbor(write.value);
  return { type: "set", table, key, version: write.revision, row };
}

/** The bound of a range can lie between two keys, and is then shown as stored. */
function describeKey(sortKey: string): unknown {
  const key = decodeKey(sortKey);
  const isKey = ![key].flat().includes(NaN) && encodeKey(key) === sortKey;
  return isKey ? key : { sortKey };
}
