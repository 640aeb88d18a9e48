/**
 * Checks the schemas that an application passes to Balsa.
 *
 * @module
 */
import * as z from "zod/mini";
import type { Schema } from "../contracts/state_machine.ts";
import { isObject } from "../util/is_object.ts";

/**
 * Accepts a synchronous schema. It never runs the schema, because the callbacks
 * may have side effects.
 */
export const SCHEMA: z.ZodMiniType<Schema<unknown>> = z.pipe(
  z.custom((value) => typeof findValidate(value) === "function", {
    error: "a Standard Schema or an object with a method parse",
    params: { isTypeError: true },
  }),
  z.custom<Schema<unknown>>((schema) => !isAsynchronous(schema), {
    error:
      "a synchronous schema. For Yup, pass { parse: (input) => schema.validateSync(input) }",
    params: { isTypeError: true, found: "is asynchronous" },
  }),
);

/** Returns the function that `toParser` calls. */
function findValidate(schema: unknown): unknown {
  if (!isObject(schema)) return undefined;
  if ("parse" in schema) return schema.parse;
  const standard = schema["~standard"];
  return isObject(standard) ? standard.validate : undefined;
}

function findZodDefinition({ _zod }: Record<string, unknown>): unknown {
  return isObject(_zod) ? _zod.def : undefined;
}

/**
 * Recognizes an `async` function, Valibot's flag, and `async` callbacks in the
 * definition of a Zod schema. Other promises are found only by `toParser`.
 */
function isAsynchronous(schema: unknown): boolean {
  if (!isObject(schema)) return false;
  const parts = new Set([findValidate(schema), findZodDefinition(schema)]);
  for (const part of parts) {
    if (!isObject(part)) continue;
    if (part[Symbol.toStringTag] === "AsyncFunction") return true;
    if (typeof part === "function") continue;
    const members = Object.getOwnPropertyDescriptors(
      findZodDefinition(part) ?? part,
    );
    // Do not call getters, because they may refer to a schema that does not
    // exist yet. The getter of a zod object's shape exposes the properties as
    // `raw`.
    for (const { get, value } of Object.values(members)) {
      parts.add(value ?? (isObject(get) ? get.raw : undefined));
    }
  }
  return schema.async === true;
}
