/** Values that are small in bytes, but costly to decode, validate or encode. */

export function times<T>(count: number, create: (at: number) => T): T[] {
  return Array.from({ length: count }, (_, at) => create(at));
}

/** Each function returns a value that consists of about `count` values. */
export const SHAPES: Readonly<Record<string, (count: number) => unknown>> = {
  numbers: (count) => times(count, (at) => at % 20),
  objects: (count) => times(count, () => ({})),
  keys: (count) => Object.fromEntries(times(count, (at) => [at, 0])),
  map: (count) => new Map(times(count / 2, (at) => [at, 0])),
  set: (count) => new Set(times(count, (at) => at)),
  bigint: (count) => 1n << BigInt(16 * count),
  chains: (count) =>
    times(count / 50, () => JSON.parse("[".repeat(50) + "]".repeat(50))),
  shared: (count) => new Array(count / 100).fill(times(99, () => null)),
};
