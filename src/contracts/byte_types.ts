/**
 * The type that accepts a `Buffer` wherever a value has a byte array.
 *
 * @module
 */

/**
 * Needed because `z.instanceof(Uint8Array)` has the type `Uint8Array<ArrayBuffer>`,
 * which excludes most `Buffer`s. A value without bytes keeps its type.
 *
 * @internal
 */
export type WithAnyBytes<Value> =
  | Value
  | ([WidenBytes<Value>] extends [Value] ? never : WidenBytes<Value>);

/**
 * Stops after six levels, because a type may be recursive.
 *
 * @internal
 */
export type WidenBytes<Value, Path extends unknown[] = []> =
  Path["length"] extends 6 ? Value
    : Value extends Uint8Array ? Uint8Array
    : Value extends
      string | number | bigint | Date | ((...args: never) => unknown) ? Value
    : Value extends Map<infer Key, infer Item>
      ? Map<Key, WidenBytes<Item, [...Path, 0]>>
    : Value extends Set<infer Item> ? Set<WidenBytes<Item, [...Path, 0]>>
    : Value extends object ? {
        [Name in keyof Value]: WidenBytes<Value[Name], [...Path, 0]>;
      }
    : Value;
