/**
 * The basis of the kinds whose values must not appear in errors.
 *
 * @module
 */
import * as z from "zod/mini";
import { describeRefusal } from "./slips.ts";
import { isMisdecoded, NOT_UTF8 } from "./text.ts";

/** Rejects a value. `cause` follows the value's subject, as in "is empty". */
export type Refuse = (cause: string) => never;

/**
 * Returns a kind that `clean` defines. Every issue has a cause, which replaces
 * the value in messages.
 */
export function confidential<T>(
  expected: string,
  clean: (value: unknown, refuse: Refuse) => T,
): z.ZodMiniType<T, unknown> {
  return z.transform((value: unknown, { issues }) =>
    clean(value, (cause) => {
      const found = [value].flat().some(isMisdecoded) ? NOT_UTF8 : cause;
      const params = { found };
      issues.push({ code: "custom", input: value, message: expected, params });
      return z.NEVER;
    })
  );
}

/** Returns the cause for a value that should be a string. */
export function describeNonString(value: unknown): string {
  return value === undefined ? "is missing" : "is not a string";
}

/** Returns the trimmed lines of a text, without the empty ones. */
export function linesOf(text: string): string[] {
  return text.split(/[\r\n]/).map((line) => line.trim()).filter(Boolean);
}

/**
 * Returns the cleaned value.
 *
 * @param subject Starts the error message.
 * @throws {RangeError} If the kind refuses the value.
 */
export function cleanValue<T>(
  kind: z.ZodMiniType<T, unknown>,
  value: unknown,
  subject: string,
): T {
  const parsed = kind.safeParse(value);
  if (parsed.success) return parsed.data;
  throw new RangeError(`${subject} ${describeRefusal(kind, value)}`);
}
