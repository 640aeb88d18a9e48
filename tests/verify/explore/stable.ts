/**
 * Converts data into text. Equal data has equal text.
 *
 * @module
 */
import { RemovalState } from "../../../src/core/state/removal.ts";
import { LeaderLease } from "../../../src/core/state/reads.ts";
import { FailureDetector } from "../../../src/core/state/failover.ts";
import type { Message } from "../../../src/core/mod.ts";

/** The classes that `stable` supports. They have no private fields. */
const OPEN: ReadonlySet<unknown> = new Set([
  RemovalState,
  LeaderLease,
  FailureDetector,
]);

/** Returns a key for a message. Equal messages have equal keys. */
export function messageKey(message: Message): string {
  return stable(message);
}

/**
 * Returns text similar to JSON, with sorted keys. Supports plain data and the
 * classes in `OPEN`.
 *
 * @throws {TypeError} If an object has another class, which may have private
 * fields that the text would not contain.
 */
export function stable(value: unknown): string {
  if (typeof value !== "object" || value === null) return `${value}`;
  if (Array.isArray(value)) return `[${value.map(stable).join()}]`;
  if (value instanceof Uint8Array) return `<${value.join(".")}>`;
  if (value instanceof Map || value instanceof Set) {
    return `{${[...value].map(stable).sort().join()}}`;
  }
  const prototype: unknown = Object.getPrototypeOf(value);
  if (prototype !== Object.prototype && !OPEN.has(value.constructor)) {
    throw new TypeError(
      `Cannot create a key for a ${value.constructor.name}: it may have private fields`,
    );
  }
  const fields = Object.entries(value).sort(([a], [b]) => a < b ? -1 : 1)
    .filter(([, field]) => field !== undefined)
    .map(([name, field]) => `${name}:${stable(field)}`);
  return `{${fields.join()}}`;
}
