/** Values as shells, editors and environment files pass them on. */
import * as fc from "fast-check";

const BLANK = fc.constantFrom("", " ", "\t", "\r", " \r\n");

/** Returns the same samples on every run. */
export async function samples<T>(
  of: fc.Arbitrary<T>,
  count = 12,
): Promise<T[]> {
  return await fc.sample(of, { numRuns: count, seed: 1 });
}

/** The value with whitespace around it, which must not change its meaning. */
export function padded(
  value: string | fc.Arbitrary<string>,
): fc.Arbitrary<string> {
  const text = typeof value === "string" ? fc.constant(value) : value;
  return fc.tuple(BLANK, text, BLANK.filter(Boolean)).map((all) =>
    all.join("")
  );
}

/** Spellings of the value that must be refused. */
export function mangled(value: string): string[] {
  return [`"${value}"`, `'${value}'`, `“${value}”`, `${value}\n${value}`];
}
