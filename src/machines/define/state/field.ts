/**
 * The plain fields of a state: what they accept, and how the members agree on
 * their initial values.
 *
 * Each process computes its own initial values, and they may be random. The
 * first use of a field therefore fixes its value. A command stores the leader's
 * value in the field. A query cannot do that, because an older release may
 * still lead. Instead, it *pins* its value in `META`, and the release uses the
 * pinned value when it stores the field.
 *
 * Pins are numbered, and a release takes the first one that it accepts. A pin's
 * key cannot include a hash of the schema, because the source of a refinement
 * varies among builds.
 *
 * @module
 */
import * as z from "zod/mini";
import { decodeOwnCbor, encodeCbor } from "../../../codec/cbor.ts";
import { parseOptions } from "../../../codec/options.ts";
import { SCHEMA } from "../../../codec/user_schema.ts";
import { MAX_VALUE_BYTES } from "../../../codec/value_size.ts";
import { type Schema, toParser } from "../../../contracts/state_machine.ts";
import { copyBytes, isSameBytes } from "../../../util/bytes.ts";
import { bindToCopy } from "../../../util/copies.ts";
import { isObject } from "../../../util/is_object.ts";
import { isInstance, isPlainObject } from "../../../util/realm.ts";
import { runWatched } from "../../../util/running_call.ts";
import type { WithAnyBytes } from "../../../contracts/byte_types.ts";
import { type Bounds, encodeKey, toBounds } from "../store/keys.ts";
import { FIELDS } from "../store/store.ts";
import { encodeBorrowed } from "../store/values.ts";
import { withSummary } from "../store/usage_errors.ts";
import type { OutputOf } from "../types.ts";
import { fingerprint, idOfRelease } from "./fingerprint.ts";
import { assertValid, RowError } from "./row_schema.ts";
import type { Rows } from "./transaction.ts";

/**
 * The type of a value, or the shapes of its properties. `null` allows anything, and
 * the type `"null"` anything but a missing value.
 */
type ValueShape = string | null | ReadonlyMap<string, ValueShape>;

/** A field of a release. */
export interface Field {
  readonly key: string;
  /** The initial value as CBOR. */
  readonly initial: Uint8Array;
  /** The schema, or the shape of the initial value. */
  readonly constraint: unknown;
  /**
   * Returns the pinned initial value, or else the next free key in `META` for a
   * pin.
   */
  findPin(meta: Pick<Rows, "get" | "has">): {
    readonly key: string;
    readonly pinned?: { readonly value: unknown };
  };
  /** @throws {RowError} With the field's name and the reason. */
  validate(value: unknown): void;
}

/** An encoded initial value, and the key in `META` under which to pin it. */
export type Pin = readonly [key: string, value: Uint8Array];

class FieldDeclaration {
  static {
    bindToCopy(this);
  }

  readonly schema: Schema<unknown>;
  readonly initial: unknown;

  constructor(schema: Schema<unknown>, initial: unknown) {
    this.schema = schema;
    this.initial = initial;
  }
}

const ADVICE = "declare the field with field(schema, initial)";

/**
 * Declares a field in the `state` of {@linkcode defineMachine} with a schema. The
 * schema checks every write, and each new release checks the stored value.
 *
 * A field without a schema must keep the type and the properties of its initial
 * value, and cannot contain `NaN`. Use `field` if the type or the properties vary,
 * or to check the items of a collection and
 * the values that replace `null`.
 *
 * @param schema A Standard Schema. As for rows, it must not change the value, so
 * defaults and transforms do not apply.
 * @param initial The value until a command changes it. It must be plain data that
 * matches the schema.
 * @returns A declaration, which has the type of the value only for the compiler.
 * Use it directly in `state`.
 * @throws {TypeError} If `schema` is not a schema.
 *
 * @example
 * ```ts
 * import { defineMachine, field } from "@balsa/raft";
 * import * as z from "zod";
 *
 * const newAuction = defineMachine({
 *   state: {
 *     price: 0,
 *     bidder: field(z.string().nullable(), null),
 *   },
 *   commands: {
 *     bid: {
 *       input: z.string(),
 *       run(state, bidder) {
 *         state.bidder = bidder;
 *         return state.price += 10;
 *       },
 *     },
 *   },
 * });
 * ```
 */
export function field<Parser extends Schema<unknown>>(
  schema: Parser,
  initial: NoInfer<WithAnyBytes<OutputOf<Parser>>>,
): OutputOf<Parser> {
  parseOptions("Cannot declare a field", z.object({ schema: SCHEMA }), {
    schema,
  });
  return new FieldDeclaration(schema, initial) as never;
}

/** @throws {TypeError | RangeError} If the initial value is invalid. */
export function parseField(
  name: string,
  declared: unknown,
  version: number,
): Field {
  const { initial, schema } = declared instanceof FieldDeclaration
    ? declared
    : { initial: declared, schema: undefined };
  const bytes = copyBytes(
    encodeBorrowed(initial, () => `state.${name}`, MAX_VALUE_BYTES),
  );
  const shape = shapeOf(initial);
  const constraint = schema ?? shape;
  const parse = schema && toParser(schema);
  const key = encodeKey(name);
  const schemaName = `the schema of state.${name}`;
  const validate = (value: unknown) => {
    try {
      if (parse === undefined) assertShape(shape, value, []);
      else runWatched(schemaName, () => assertValid(parse, value));
    } catch (cause) {
      const subject = `Invalid state.${name}`;
      throw withSummary(new RowError(FIELDS, key, subject, cause), subject);
    }
  };
  validate(initial);
  const accepts = (value: unknown) => {
    try {
      validate(value);
      return true;
    } catch {
      // A schema that reads the clock may come to reject its own initial value,
      // which would then be pinned again and again.
      return isSameBytes(encodeCbor(value), encodeCbor(decodeOwnCbor(bytes)));
    }
  };
  const findPin: Field["findPin"] = (meta) => {
    // A value that another release has pinned may have another type or unit.
    const type = schema ? "" : idOfRelease(fingerprint(shape));
    for (let number = 0;; number++) {
      const key = encodeKey(["initial", name, version, type, number]);
      if (!meta.has(key)) return { key };
      const value = meta.get(key);
      if (accepts(value)) return { key, pinned: { value } };
    }
  };
  return { key, initial: bytes, constraint, findPin, validate };
}

/** Returns the keys in `META` of the values that any release has pinned. */
export function pinRange(name: string): Bounds {
  return toBounds({ prefix: ["initial", name] });
}

function shapeOf(value: unknown): ValueShape {
  if (value === undefined) return null;
  if (!isPlainObject(value)) return typeOf(value);
  const names = Object.keys(value).sort();
  return new Map(names.map((name) => [name, shapeOf(value[name])]));
}

function assertShape(shape: ValueShape, value: unknown, path: string[]): void {
  if (shape === null || shape === "null" && value !== undefined) return;
  const expected = typeof shape === "string" ? shape : "object";
  if (typeOf(value) !== expected) {
    throw new TypeError(
      `${path.join(".") || "it"} is ${
        typeOf(value)
      }, expected ${expected} like the initial value. If both are valid, ${ADVICE}`,
    );
  }
  const properties = typeof shape === "string" ? undefined : shape;
  const object = isObject(value) ? value : {};
  for (const [name, inner] of properties ?? []) {
    assertShape(inner, object[name], [...path, name]);
  }
  const others = properties === undefined
    ? [value]
    : Object.entries(object).filter(([name]) => !properties.has(name));
  if (!containsNaN(others)) return;
  throw new TypeError(
    `${
      path.join(".") || "it"
    } contains NaN, which usually comes from a missing value. If it is valid, ${ADVICE}`,
  );
}

function containsNaN(value: unknown): boolean {
  if (!isObject(value) || isInstance(value, Uint8Array)) {
    return Number.isNaN(value);
  }
  const isCollection = isInstance(value, Map) || isInstance(value, Set);
  return (isCollection ? [...value] : Object.values(value)).some(containsNaN);
}

function typeOf(value: unknown): string {
  if (value === null) return "null";
  if (typeof value !== "object" || isPlainObject(value)) return typeof value;
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}
