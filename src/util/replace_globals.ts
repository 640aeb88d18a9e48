/**
 * Replaces globals for the duration of a synchronous call.
 *
 * @module
 */

export type ReplacedGlobal = readonly [
  owner: object,
  name: string,
  value: unknown,
];

export function withReplaced<T>(
  replacements: readonly ReplacedGlobal[],
  work: () => T,
): T {
  const originals = replacements.map(([owner, name]) =>
    Reflect.get(owner, name)
  );
  try {
    for (const [owner, name, value] of replacements) {
      Reflect.set(owner, name, value);
    }
    return work();
  } finally {
    for (const [at, [owner, name]] of replacements.entries()) {
      Reflect.set(owner, name, originals[at]);
    }
  }
}

/** Returns the replacements that make `Date` read `wallNow`. */
export function replaceDate(wallNow: () => number): ReplacedGlobal[] {
  // Unlike a subclass, a proxy creates real dates, which are plain data.
  const virtualDate = new Proxy(Date, {
    apply: (real) => new real(wallNow()).toString(),
    construct: (real, args, target) =>
      Reflect.construct(real, args.length > 0 ? args : [wallNow()], target),
  });
  return [[Date, "now", wallNow], [globalThis, "Date", virtualDate]];
}
