/**
 * Checks the options of calls, for which a schema would be too slow. Without
 * these checks, a misspelled name or value would silently select the default.
 * The options of a start have schemas, see `src/codec/options.ts`.
 *
 * @module
 */

/** The allowed values of an option, or `null` if they cannot be listed. */
type ValuesOf<T> = [T] extends [string | boolean]
  ? string extends T ? null : readonly T[]
  : null;

/**
 * Lists all options of `T`. If one is missing, the compiler reports an error.
 */
export type OptionTable<T> = {
  readonly [Name in keyof T]-?: ValuesOf<Exclude<T[Name], undefined>>;
};

/** The values of a boolean option. */
export const SWITCH: readonly boolean[] = [true, false];

/**
 * Checks names and values against an {@linkcode OptionTable}. An option with
 * the value `undefined` counts as omitted.
 *
 * @param action Start of the error message, such as "Cannot read".
 * @throws {TypeError} If an option does not exist.
 * @throws {RangeError} If an option does not allow the value.
 */
export function checkOptions(
  action: string,
  options: object,
  table: Readonly<Record<string, readonly unknown[] | null>>,
): void {
  if (typeof options !== "object" || options === null) {
    throw new TypeError(
      `${action}: the options are ${
        describeFound(options)
      }, expected an object`,
    );
  }
  for (const name of Object.keys(options)) {
    const values = Object.hasOwn(table, name) ? table[name] : undefined;
    if (values === null) continue;
    const value: unknown = Reflect.get(options, name);
    if (value === undefined || values?.includes(value)) continue;
    if (values === undefined) {
      const known = Object.keys(table);
      const meant = closestTo(name, known);
      throw new TypeError(
        meant === undefined
          ? `${action}: there is no option "${name}", expected one of ${
            known.join(", ")
          }`
          : `${action}: there is no option "${name}", did you mean "${meant}"?`,
      );
    }
    throw new RangeError(
      `${action}: ${name} is ${describeValue(value)}, expected one of ${
        values.map(describeValue).join(", ")
      }`,
    );
  }
}

/**
 * Checks a count or an id.
 *
 * @param action Start of the error message, such as "Cannot read".
 * @throws {RangeError} If it is not a positive safe integer.
 */
export function checkCount(
  action: string,
  name: string,
  value: number,
): void {
  if (Number.isSafeInteger(value) && value >= 1) return;
  throw new RangeError(
    `${action}: ${name} is ${
      describeFound(value)
    }, expected a whole number of at least 1`,
  );
}

/** Largest number of wrong letters in a name that is taken for a misspelling. */
const MAX_WRONG_LETTERS = 2;

/**
 * Returns the known name that is most similar to `name`, or `undefined` if all
 * are too different. Upper and lower case count as the same letter.
 */
export function closestTo(
  name: string,
  known: readonly string[],
): string | undefined {
  let closest: string | undefined;
  let fewest = MAX_WRONG_LETTERS + 1;
  for (const one of known) {
    const wrong = wrongLetters(name.toLowerCase(), one.toLowerCase());
    // Most letters must be right. Otherwise, short words would count as
    // misspellings of each other, such as "node" and "role".
    const letters = Math.max(name.length, one.length);
    if (wrong >= fewest || 2 * wrong >= letters) continue;
    closest = one;
    fewest = wrong;
  }
  return closest;
}

/**
 * Returns how many letters must be added, removed, replaced or swapped with
 * their neighbour to turn `from` into `to` (the Damerau-Levenshtein distance).
 */
function wrongLetters(from: string, to: string): number {
  // `row[i]` is the distance between the read part of `from` and the first `i`
  // letters of `to`.
  let row = Array.from({ length: to.length + 1 }, (_, at) => at);
  let rowBefore = row;
  let letterBefore = "";
  for (const letter of from) {
    const next = [(row[0] ?? 0) + 1];
    for (let at = 1; at <= to.length; at++) {
      const replaced = (row[at - 1] ?? 0) + (letter === to[at - 1] ? 0 : 1);
      const removed = (row[at] ?? 0) + 1;
      const added = (next[at - 1] ?? 0) + 1;
      const isSwap = letter === to[at - 2] && letterBefore === to[at - 1];
      const swapped = isSwap ? (rowBefore[at - 2] ?? 0) + 1 : Infinity;
      next.push(Math.min(replaced, removed, added, swapped));
    }
    [rowBefore, row, letterBefore] = [row, next, letter];
  }
  return row[to.length] ?? 0;
}

/** Formats a value for an error message. Strings are quoted. */
export function describeValue(value: unknown): string {
  return typeof value === "string" ? JSON.stringify(value) : String(value);
}

/** Describes a value of a wrong type, as in `"5" (a string)` or `an array`. */
export function describeFound(value: unknown): string {
  if (typeof value === "string") return `${JSON.stringify(value)} (a string)`;
  if (typeof value === "function") return "a function";
  if (typeof value === "bigint") return `${value} (a bigint)`;
  if (Array.isArray(value)) return "an array";
  if (value instanceof Promise) return "a promise";
  return typeof value === "object" && value !== null
    ? "an object"
    : String(value);
}
