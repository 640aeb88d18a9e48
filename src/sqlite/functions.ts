/**
 * Wraps user-defined SQL functions, so that large integers reach them as bigints
 * and the caller gets their errors instead of SQLite's.
 *
 * The wrapper signals an error by returning an object, an invalid result that
 * fails the statement on every runtime.
 *
 * @module
 */
import type { DatabaseSync } from "node:sqlite";
import { messageOf } from "../contracts/errors.ts";
import type { SqlFunctions } from "./types.ts";

type Callback = (...values: unknown[]) => unknown;
type Options = Readonly<Record<string, unknown>>;

/** Converts a bigint to a number if that is lossless. */
export function narrow<T>(value: T): T | number {
  const isSafe = typeof value === "bigint" &&
    Number.isSafeInteger(Number(value));
  return isSafe ? Number(value) : value;
}

/** @param onError Receives whatever a function throws during a statement. */
export function guardFunctions(
  database: DatabaseSync,
  onError: (error: unknown) => void,
): SqlFunctions {
  /** @param first Index of the first argument that comes from SQL. */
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
        onError(toCloneable(error));
        return {};
      }
    };
    // `length` determines the function's arity in SQL.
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

/** A message that cannot be cloned would end the thread. */
function toCloneable(error: unknown): unknown {
  try {
    return structuredClone(error);
  } catch {
    return new Error(messageOf(error));
  }
}
