/**
 * Long, repetitive and deeply nested values for `growth.ts`.
 *
 * @module
 */

/** Returns a value whose size is proportional to `size`. */
export type Shape = (size: number) => unknown;

/** The largest still fits in a request, at three bytes per character. */
export const SIZES = [1 << 10, 1 << 12, 1 << 14, 1 << 16, 1 << 18];

/** What our parsers, escapes and sort orders treat specially. */
const UNITS = [
  ..."a1 \n\0/:?$~.\"'[\uffff\udc80",
  ...["%41", "://", "~1~", "a,", "1-"],
];

export function times<T>(count: number, make: (at: number) => T): T[] {
  return Array.from({ length: count }, (_, at) => make(at));
}

function nest(depth: number, wrap: (inner: unknown) => unknown): unknown {
  return times(depth, () => 0).reduce(wrap, 1);
}

const record = (size: number) =>
  Object.fromEntries(times(size / 32, (at) => [`k${at}`, "a"]));

/** A backtracking match is slow only if it fails at the end of the run. */
export const TEXTS: Record<string, Shape> = Object.fromEntries(UNITS.map((
  unit,
) => [
  `a run of ${escape(unit)}`,
  (size: number) => `t${unit.repeat(size / unit.length)}x`,
]));

/** Most stay just within the limits on values and depth, to get past them. */
export const SHAPES: Record<string, Shape> = {
  ...TEXTS,
  "digits": (size) => "1".repeat(size),
  "bytes": (size) => new Uint8Array(size).fill(255),
  "a bigint": (size) => 1n << BigInt(size / 8),
  "many items": (size) => times(size / 32, () => "a"),
  "many objects": (size) => times(size / 32, () => ({})),
  "many properties": record,
  "a long property name": (size) => ({ ["$".repeat(size)]: 1 }),
  // The path of each validation issue repeats the name.
  "many properties under a long name": (size) => ({
    ["a".repeat(size / 4)]: record(size / 2),
  }),
  "a set": (size) => new Set(times(size / 32, (at) => at)),
  "a map": (size) => new Map(times(size / 64, (at) => [at, at])),
  "nested arrays": (size) => nest(size / 1_400, (it) => [it]),
  "nested objects": (size) => nest(size / 1_400, (a) => ({ a })),
  "excessive nesting": (size) => nest(size / 256, (it) => [it]),
};

/** Yields a function for each part of `sample` that replaces it in a copy. */
export function* placesIn(
  sample: unknown,
  path = "",
): Generator<[path: string, fill: (value: unknown) => unknown]> {
  if (typeof sample !== "object" || ArrayBuffer.isView(sample)) return;
  for (const [key, part] of Object.entries(sample ?? {})) {
    const fill = (value: unknown) =>
      Object.assign(Array.isArray(sample) ? [] : {}, sample, { [key]: value });
    yield [path + key, fill];
    for (const [inner, fillPart] of placesIn(part, `${path}${key}.`)) {
      yield [inner, (value) => fill(fillPart(value))];
    }
  }
}
