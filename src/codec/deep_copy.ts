/**
 * Deep copies of commands, queries and events.
 *
 * @module
 */
import { copyBytes } from "../util/bytes.ts";
import { isInstance, isPlainObject } from "../util/realm.ts";

/** The spare arrays take at most 0.5 MiB together. */
const MAX_SPARE_BYTES = 1_024;

/**
 * A pool with at most one array per length. Allocating a buffer costs more than
 * decoding a small command, and views into a shared buffer would mislead code
 * that reads `.buffer`.
 */
const spares = new Array<Uint8Array | undefined>(MAX_SPARE_BYTES + 1);

/** Calls `use` with a deep copy, whose byte arrays are recycled afterwards. */
export function withBorrowedCopy(
  value: unknown,
  use: (copy: unknown) => void,
): void {
  const borrowed: Uint8Array[] = [];
  use(deepCopy(value, (bytes) => borrowBytes(bytes, borrowed)));
  for (const bytes of borrowed) spares[bytes.length] = bytes;
}

/**
 * Copies plain data as encoding and decoding would: each reference gets a copy of
 * its own, accessors become values, and nothing stays frozen. The value must be
 * decoded data or have passed `checkSize`, which refuses cycles.
 *
 * @param mapBytes Replaces each byte array.
 * @param mapInstance Replaces each instance of another class. By default it is
 * shared, because a copy would not have its private state.
 */
export function deepCopy(
  value: unknown,
  mapBytes = copyBytes,
  mapInstance = (instance: object): object => instance,
): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (isInstance(value, Uint8Array)) return mapBytes(value);
  const copy = (item: unknown) => deepCopy(item, mapBytes, mapInstance);
  if (Array.isArray(value)) return value.map(copy);
  if (isInstance(value, Date)) return new Date(value);
  if (isInstance(value, Set)) return new Set(Array.from(value, copy));
  if (isInstance(value, Map)) {
    return new Map(Array.from(value, ([key, item]) => [copy(key), copy(item)]));
  }
  if (!isPlainObject(value)) return mapInstance(value);
  const record: Record<string, unknown> = { ...value };
  for (const key of Object.keys(record)) record[key] = copy(record[key]);
  const hasPrototype = Object.getPrototypeOf(value) !== null;
  return hasPrototype ? record : Object.setPrototypeOf(record, null);
}

function borrowBytes(bytes: Uint8Array, borrowed: Uint8Array[]): Uint8Array {
  const { length } = bytes;
  if (length === 0 || length > MAX_SPARE_BYTES) return new Uint8Array(bytes);
  const copy = spares[length] ?? new Uint8Array(length);
  spares[length] = undefined;
  copy.set(bytes);
  borrowed.push(copy);
  return copy;
}
