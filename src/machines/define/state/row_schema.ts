/**
 * Validates the keys and rows of a table.
 *
 * A row is stored as it was written, never as its schema returns it. Otherwise
 * a transform would run again on every write, and after a rollback, a schema
 * would strip the properties of the newer release. For the row to have the
 * schema's output type, the schema must not add or change anything.
 *
 * @module
 */
import { deepCopy } from "../../../codec/deep_copy.ts";
import { containsBuffer } from "../../../codec/value_loss.ts";
import {
  describeRefusal,
  type Schema,
  toParser,
} from "../../../contracts/state_machine.ts";
import { isObject } from "../../../util/is_object.ts";
import { isSame } from "../../../util/is_same.ts";
import { isInstance, isPlainObject } from "../../../util/realm.ts";
import { runWatched } from "../../../util/running_call.ts";
import type { Index } from "../store/indexes.ts";
import { decodeKey, encodeKey } from "../store/keys.ts";
import type { RowId } from "../store/records.ts";
import { withSummary } from "../store/usage_errors.ts";

/** A row or field that fails its schema or its migration. */
export class RowError extends TypeError {
  readonly row: RowId;

  constructor(table: string, key: string, subject: string, cause: unknown) {
    super(`${subject}: ${describeRefusal(cause)}`, { cause });
    this.row = { table, key };
  }
}

/** @throws {RowError} With the table, the key and the reason. */
export type RowValidator = (sortKey: string, row: unknown) => void;

export interface TableSchemas {
  readonly key: Schema<unknown>;
  readonly row: Schema<unknown>;
  readonly indexes?: Record<string, Pick<Index, "on" | "unique">> | undefined;
}

export function createValidator(
  table: string,
  schemas: TableSchemas,
): RowValidator {
  const parsers = { key: toParser(schemas.key), row: toParser(schemas.row) };
  const name = `the schema of state.${table}`;
  const validate = (part: "key" | "row", key: unknown, value: unknown) => {
    try {
      runWatched(name, () => assertValid(parsers[part], value));
    } catch (cause) {
      const subject = `Invalid ${part} at state.${table}[${
        JSON.stringify(key)
      }]`;
      throw withSummary(
        new RowError(table, encodeKey(key), subject, cause),
        `Invalid ${part} in state.${table}`,
      );
    }
  };
  return (sortKey, row) => {
    const key = decodeKey(sortKey);
    validate("key", key, key);
    validate("row", key, row);
  };
}

/** Returns true if a key or row with this schema could have the value. */
export function accepts(schema: Schema<unknown>, value: unknown): boolean {
  try {
    assertValid(toParser(schema), value);
    return true;
  } catch {
    return false;
  }
}

/** Throws if a schema refuses a value, or would change it. */
export function assertValid(
  parse: (value: unknown) => unknown,
  value: unknown,
): void {
  // The schema must accept what will be read, which has no `Buffer`.
  const stored = containsBuffer(value) ? deepCopy(value) : value;
  const path = findChange(stored, parse(stored));
  if (path === undefined) return;
  throw new TypeError(
    `The schema would change ${
      path.join(".") || "it"
    }, but stored data gets no defaults or transforms. Write the final value, and convert stored data with a migration`,
  );
}

/** Returns the path to a difference, ignoring properties that were stripped. */
function findChange(given: unknown, parsed: unknown): string[] | undefined {
  if (Object.is(given, parsed)) return undefined;
  if (!isObject(given) || !isObject(parsed)) return [];
  const hasSameShape = Array.isArray(given)
    ? Array.isArray(parsed) && given.length === parsed.length
    : isPlainObject(given) && isPlainObject(parsed);
  if (hasSameShape) {
    for (const name of Object.keys(parsed)) {
      const path = findChange(given[name], parsed[name]);
      if (path !== undefined) return [name, ...path];
    }
    return undefined;
  }
  if (
    isInstance(given, Map) && isInstance(parsed, Map) ||
    isInstance(given, Set) && isInstance(parsed, Set)
  ) return findChange([...given], [...parsed]);
  return isSame(given, parsed) ? undefined : [];
}
