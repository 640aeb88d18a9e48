/**
 * Converts between objects and the arrays that represent them on the wire.
 *
 * @module
 */
import * as z from "zod/mini";
import { newerFormat } from "./minor_release.ts";

type Shape = Readonly<Record<string, z.ZodMiniType>>;
type Items = [unknown, ...unknown[]];

/**
 * An object that is sent as the array of its values, in the order of `shape`.
 * With its field names, a heartbeat would be four times as long.
 *
 * A later release may append optional fields. So additional items are ignored, and
 * missing ones are `undefined`. See "Extend the protocol" in
 * `docs/internals/extending.md`.
 *
 * @param omitted The number of optional fields at the end that take no space
 * while they are `undefined`.
 */
export function struct<S extends Shape>(
  shape: S,
  omitted = 0,
): z.ZodMiniType<z.output<z.ZodMiniObject<S>>> {
  const names = Object.keys(shape);
  const fields = z.tuple(Object.values(shape) as [z.ZodMiniType], z.unknown());
  const codec: z.ZodMiniType = z.codec(
    fields,
    z.custom<Record<string, unknown>>(),
    {
      decode(values) {
        const named: Record<string, unknown> = {};
        let at = 0;
        for (const name of names) {
          const value = values[at++];
          if (value !== undefined) named[name] = value;
        }
        return named;
      },
      encode(named) {
        const items = new Array<unknown>(names.length);
        let at = 0;
        for (const name of names) items[at++] = named[name];
        for (let n = omitted; n > 0 && items.at(-1) === undefined; n--) {
          items.pop();
        }
        return items as Items;
      },
    },
  );
  return codec as z.ZodMiniType<z.output<z.ZodMiniObject<S>>>;
}

/** Like {@linkcode struct}, for stored data, in which no field may be ignored. */
export function storedStruct<S extends Shape>(
  action: string,
  shape: S,
): z.ZodMiniType<z.output<z.ZodMiniObject<S>>> {
  const { length } = Object.keys(shape);
  const known = z.transform((items: unknown): unknown => {
    if (!Array.isArray(items) || items.length <= length) return items;
    throw newerFormat(action, `${items.length} fields instead of ${length}`);
  });
  return z.pipe(known, struct(shape));
}

type Encode<T = unknown> = (value: T) => unknown;

/** The definitions of the schemas that may contain a codec. */
type SchemaDefinition =
  | { type: "optional" | "nullable"; innerType: z.ZodMiniType }
  | { type: "tuple"; items: z.ZodMiniType[] }
  | {
    type: "pipe";
    in: z.ZodMiniType;
    out: z.ZodMiniType;
    reverseTransform?: Encode;
  };

const identity: Encode = (value) => value;

/**
 * Returns a function that converts a value to its form on the wire. It is
 * `z.encode` without the validation, which is the receiver's job.
 */
export function createEncoder<T>(schema: z.ZodMiniType<T>): Encode<T> {
  const def = schema.def as SchemaDefinition;
  switch (def.type) {
    case "optional":
    case "nullable": {
      const encode = createEncoder(def.innerType);
      if (encode === identity) return identity;
      return (value) =>
        value === undefined || value === null ? value : encode(value);
    }
    case "tuple": {
      const codecs = def.items
        .map((item, at) => ({ at, encode: createEncoder(item) }))
        .filter(({ encode }) => encode !== identity);
      // Tuples come fresh from a codec, so they can be converted in place.
      return (value) => {
        const items = value as unknown[];
        for (const { at, encode } of codecs) items[at] = encode(items[at]);
        return items;
      };
    }
    case "pipe": {
      const { reverseTransform } = def;
      if (reverseTransform === undefined) return createEncoder(def.out);
      const encode = createEncoder(def.in);
      return (value) => encode(reverseTransform(value));
    }
    default:
      return identity;
  }
}
