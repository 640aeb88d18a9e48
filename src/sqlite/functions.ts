/**
 * Defines the program's SQL functions so that they cannot throw into SQLite.
 *
 * On Deno 2.9, `all()` loops forever if a function throws, or if the runtime cannot
 * convert a large integer for it. So integers are converted here, and an error
 * becomes an object, which as a result fails the statement on every runtime.
 *
 * @module
 */
import type { DatabaseSync } from "node:sqlite";
import type { SqlFunctions } from "./types.ts";

type Callback = (...values: unknown[]) => unknown;
type Options = Readonly<Record<string, unknown>>;

/** Turns a bigint into a number if that loses nothing. */
export function narrow<T>(value: T): T | number {
  const isSafe = typeof value === "bigint" &&
    Number.isSafeInteger(Number(value));
  return isSafe ? Number(value) : value;
}

/** @param onError Gets what a function has thrown, while its statement runs. */
export function functionsOf(
  database: DatabaseSync,
  onError: (error: unknown) => void,
): SqlFunctions {
  /** @param first The arguments before this position are not from SQL. */
  const guard = (callback: unknown, options: Options, first: number) => {
    if (typeof callback !== "function") return callback;
    const convert = (value: unknown, at: number) =>
      at < first || options["useBigIntArguments"] ? value : narrow(value);
    const guarded: Callback = (...values) => {
      try {
        const value = callback(...values.map(convert));
        if (typeof value !== "bigint" || BigInt.asIntN(64, value) === value) {
          return value;
        }
        throw new RangeError(
          "Cannot return the integer from an SQL function: it does not fit in 64 bits",
        );
      } catch (error) {
        onError(error);
        return {};
      }
    };
    // The length is the number of arguments in SQL.
    return Object.defineProperty(guarded, "length", { value: callback.length });
  };
  return {
    function(name: string, ...rest: unknown[]): void {
      const options = (rest.length > 1 ? rest[0] : {}) as Options;
      Reflect.apply(database.function, database, [
        name,
        { ...options, useBigIntArguments: true },
        guard(rest.at(-1), options, 0),
      ]);
    },
    aggregate(name: string, options: object): void {
      const guarded = Object.entries(options)
        .map(([key, value]) => [key, guard(value, options as Options, 1)]);
      Reflect.apply(database.aggregate, database, [
        name,
        { ...Object.fromEntries(guarded), useBigIntArguments: true },
      ]);
    },
  };
}
