/**
 * Converts between objects and the arrays that represent them on the wire.
 *
 * @module
 */
import * as z from "zod/mini";
import { object } from "./compiled_object.ts";

type Shape = Readonly<Record<string, z.ZodMiniType>>;

/**
 * An object that is sent as the array of its values, in the order of `shape`.
 * With its field names, a heartbeat would be four times as long.
 *
 * @param isExtensible Ignores additional items, which a later version may send.
 */
export function struct<S extends Shape>(
  shape: S,
  { isExtensible = false } = {},
): z.ZodMiniType<z.output<z.ZodMiniObject<S>>> {
  const names = Object.keys(shape);
  const hasAll = ({ length }: unknown[]) =>
    isExtensible ? length >= names.length : length === names.length;
  const items = z.custom<unknown[]>(
    (value) => Array.isArray(value) && hasAll(value),
    `Expected an array of ${names.join(", ")}`,
  );
  const fields: z.ZodMiniObject<Shape> = object(shape);
  const codec: z.ZodMiniType = z.codec(items, fields, {
    decode(values) {
      const named: Record<string, unknown> = {};
      names.forEach((name, at) => {
        if (values[at] !== undefined) named[name] = values[at];
      });
      return named;
    },
    encode: (named) => names.map((name) => named[name]),
  });
  return codec as z.ZodMiniType<z.output<z.ZodMiniObject<S>>>;
}

/** The definitions of the schemas that {@linkcode toWire} has to enter. */
type Definition =
  | { type: "optional" | "nullable"; innerType: z.ZodMiniType }
  | { type: "object"; shape: Shape }
  | {
    type: "pipe";
    out: z.ZodMiniType;
    reverseTransform(value: unknown): unknown;
  };

/**
 * Converts a value to its form on the wire. This is `z.encode` without the
 * validation, which would run twice for each field, and again at the receiver.
 */
export function toWire<T>(schema: z.ZodMiniType<T>, value: T): unknown {
  if (value === undefined || value === null) return value;
  const def = schema.def as Definition;
  switch (def.type) {
    case "optional":
    case "nullable":
      return toWire(def.innerType, value);
    case "object": {
      const fields: Record<string, unknown> = {};
      for (const name of Object.keys(def.shape)) {
        const field = def.shape[name] as z.ZodMiniType;
        fields[name] = toWire(field, Reflect.get(value, name));
      }
      return fields;
    }
    case "pipe":
      return def.reverseTransform(toWire(def.out, value));
    default:
      return value;
  }
}
