/**
 * Saves and restores the whole state of a member, for the flight recorder (see
 * `host/engine/flight_recorder.ts`).
 *
 * Public fields are found automatically. A class with private fields has a
 * method `saveOrRestore`, which passes them to the visitor. If you add a
 * private field that changes after the constructor, add it to `saveOrRestore`.
 * Fields that only cache a result are left out.
 *
 * @module
 */

/**
 * Called with the name and the value of each field, always in the same order.
 * The field then gets the returned value. A visitor that saves the state
 * returns the value unchanged. A visitor that restores the state returns the
 * saved value.
 */
export type StateVisitor = <T>(name: string, value: T) => T;

/** Passes all fields of `part` and of its nested parts to the visitor. */
export function saveOrRestoreFields(
  part: object & { saveOrRestore?(visitor: StateVisitor): void },
  visitor: StateVisitor,
): void {
  for (const [name, value] of Object.entries<unknown>(part)) {
    // The settings never change. `Tracker` visits its maps itself.
    if (
      name === "config" || name === "profile" || typeof value === "function" ||
      value instanceof Map
    ) continue;
    if (isPart(value)) saveOrRestoreFields(value, visitor);
    else {
      const next = visitor(name, value);
      if (next !== value) Reflect.set(part, name, next);
    }
  }
  part.saveOrRestore?.(visitor);
}

/** Returns true for an instance of a class, and false for plain data. */
function isPart(value: unknown): value is object {
  if (typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype !== Object.prototype && prototype !== Array.prototype;
}
