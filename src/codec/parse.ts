/**
 * Parses with a `zod/mini` schema, and reports issues in English.
 *
 * `zod/mini` loads no locale, so its own `parse` only says "Invalid input". The
 * global configuration of zod belongs to the application, so the locale is
 * passed to each call instead.
 *
 * @module
 */
import * as z from "zod/mini";
import english from "zod/v4/locales/en.js";

/** Formats an issue as zod's classic API does. */
export const inEnglish: z.core.$ZodErrorMap = english().localeError;

/**
 * Returns the parsed `input`.
 *
 * @throws {z.core.$ZodError} If `input` does not match.
 */
export function parseWith<T>(schema: z.core.$ZodType<T>, input: unknown): T {
  const result = safeParseWith(schema, input);
  if (result.success) return result.data;
  throw result.error;
}

/** Like {@linkcode parseWith}, but returns the error. */
export function safeParseWith<T>(
  schema: z.core.$ZodType<T>,
  input: unknown,
): z.core.util.SafeParseResult<T> {
  // zod copies its options on every call, so pass them only after a failure.
  const result = z.safeParse(schema, input);
  return result.success
    ? result
    : z.safeParse(schema, input, { error: inEnglish });
}

/** Like `z.compile`, but respects an application's ban on generated code. */
export function compile<Schema extends z.ZodMiniType>(schema: Schema): Schema {
  return z.config().jitless ? schema : z.compile(schema);
}
