/**
 * Assertions, which also run in production. Each takes constant time and builds
 * no error message unless it fails; `check.ts` has the expensive ones.
 *
 * An assertion is about this member's own state or about its caller. A message
 * must never make one fail: `validate_message.ts` rejects it first.
 *
 * @module
 */

/**
 * An invariant of the protocol is broken. The member's state can no longer be
 * trusted, so the member must stop. The host process continues.
 */
export class InvariantError extends Error {
  // Duplicates `util/brand.ts`, because the core imports nothing from outside.
  static {
    const brand = Symbol.for("@balsa/raft/InvariantError");
    Object.defineProperty(this.prototype, brand, { value: true });
    Object.defineProperty(this, Symbol.hasInstance, {
      value(value: unknown) {
        return this === InvariantError
          ? typeof value === "object" && value !== null && brand in value
          : Function.prototype[Symbol.hasInstance].call(this, value);
      },
    });
  }

  /** Creates the error from a description of the broken invariant. */
  constructor(message: string) {
    super(message);
    this.name = "InvariantError";
  }
}

/** Throws {@linkcode InvariantError} unless `condition` holds. */
export function assertInvariant(
  condition: boolean,
  message: string,
): asserts condition {
  if (!condition) throw new InvariantError(message);
}

/**
 * Throws {@linkcode InvariantError} unless `low <= high`.
 *
 * @param rule Names the two numbers, such as `"commitIndex <= lastIndex"`.
 */
export function assertOrder(low: number, high: number, rule: string): void {
  if (low <= high) return;
  throw new InvariantError(`expected ${rule}, but they are ${low} and ${high}`);
}
