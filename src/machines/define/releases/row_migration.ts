/**
 * Guards a user's row migration against mistakes that would erase data.
 *
 * @module
 */
import { encodeCborBorrowed } from "../../../codec/cbor.ts";
import { MAX_VALUE_BYTES } from "../../../codec/value_size.ts";
import { isPlainObject } from "../../../util/realm.ts";
import { runWatched } from "../../../util/running_call.ts";
import { withoutPromise } from "../state/state_view.ts";
import type { RowMigration } from "../state/transaction.ts";
import { copyValue } from "../store/values.ts";

/** The name and value of a property that no migration knows. */
const PROBE = "$balsa-probe";
/**
 * Bounds the cache of approved changes, because rows that are dictionaries can
 * have any number of property names.
 */
const MAX_APPROVED = 16;
const decoder = new TextDecoder();

/** The property names of a row before and after a migration. */
type PropertyChange = Readonly<Record<"before" | "after", readonly string[]>>;

export function guardMigration(
  version: number,
  table: string,
  migrate: RowMigration["migrate"],
): RowMigration {
  const path = `migrations[${version}].${table}`;
  const subject = `The function ${path}`;
  const convert: typeof migrate = (row, key) =>
    runWatched(path, () => migrate(row, key));
  // The probe costs more than most migrations. Rows with the same properties
  // before and after have taken the same code path, so only the first of them
  // is probed.
  const approved: PropertyChange[] = [];
  return {
    version,
    migrate(row, key) {
      // The function may delete properties in place.
      const old = isPlainObject(row) ? { ...row } : {};
      const migrated = withoutPromise(convert(row, key));
      if (migrated === undefined && row !== undefined) {
        throw new TypeError(
          `${subject} returned undefined, expected the new row`,
        );
      }
      if (!isPlainObject(migrated)) return migrated;
      const before = Object.keys(old);
      const after = Object.keys(migrated);
      const isLike = (seen: PropertyChange) =>
        isSameList(seen.before, before) && isSameList(seen.after, after);
      if (approved.some(isLike)) return migrated;
      const missing = before.filter((name) => !Object.hasOwn(migrated, name));
      const lost = findForgotten(old, missing, (row) => convert(row, key));
      if (lost.length === 0 && approved.length < MAX_APPROVED) {
        approved.push({ before, after });
      }
      if (lost.every((name) => old[name] === undefined)) return migrated;
      throw new TypeError(
        `${subject} would erase ${
          lost.join(", ")
        }. Return ...row as well. To remove a property, name it, as in ({ ${
          lost[0]
        }: _, ...row }) => row`,
      );
    },
  };
}

function isSameList(a: readonly string[], b: readonly string[]): boolean {
  return a.length === b.length &&
    a.every((item, at) => item === b[at]);
}

/**
 * Returns the properties that a migration drops by accident. A removal is
 * deliberate if the function reads the property by name, or passes on the
 * properties that it does not know. A second, observed call reveals both.
 */
function findForgotten(
  row: object,
  missing: readonly string[],
  convert: (row: unknown) => unknown,
): string[] {
  if (missing.length === 0) return [];
  const named = new Set<PropertyKey>();
  try {
    // The first call's result may share objects with the row.
    const copy = copyValue(row, "the row", Infinity) as object;
    const result = convert(recordReads({ ...copy, [PROBE]: PROBE }, named));
    const lost = missing.filter((name) => !named.has(name));
    if (lost.length === 0) return lost;
    const text = decoder.decode(encodeCborBorrowed(result, MAX_VALUE_BYTES));
    return text.includes(PROBE) ? [] : lost;
  } catch {
    // The probe made the function throw, so the function processes every
    // property and has forgotten none.
    return [];
  }
}

/**
 * Adds the properties that are read by name to `named`. Ignores the reads of
 * `...row`, which begin with `ownKeys` and end at the probe.
 */
function recordReads(row: object, named: Set<PropertyKey>): object {
  let isEnumerating = false;
  return new Proxy(row, {
    ownKeys(row) {
      isEnumerating = true;
      return Reflect.ownKeys(row);
    },
    getOwnPropertyDescriptor(row, name) {
      if (name === PROBE) isEnumerating = false;
      return Reflect.getOwnPropertyDescriptor(row, name);
    },
    get(row, name) {
      if (!isEnumerating) named.add(name);
      return Reflect.get(row, name);
    },
  });
}
