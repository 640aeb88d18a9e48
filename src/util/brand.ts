/**
 * `instanceof` across copies of the library. Next.js, for example, bundles one copy
 * for pages and another for routes, and both may call the same member.
 *
 * @module
 */
import { isObject } from "./is_object.ts";

/**
 * Makes `instanceof` accept the instances of every copy of a class.
 *
 * @param name Identifies the class, whose own name a minifier may change.
 */
export function brandClass(type: { prototype: object }, name: string): void {
  const brand = Symbol.for(`@balsa/raft/${name}`);
  Object.defineProperty(type.prototype, brand, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(value: unknown) {
      // Subclasses inherit this method, but must accept only their own instances.
      return this === type
        ? isObject(value) && brand in value
        : Function.prototype[Symbol.hasInstance].call(this, value);
    },
  });
}
