/**
 * Detects objects whose private state belongs to another copy of the library.
 *
 * @module
 */
import { isObject } from "./is_object.ts";

const COPY = Symbol.for("@balsa/raft/copy");
const THIS_COPY = Symbol();

/** Marks a class whose instances only this copy can use. */
export function bindToCopy(type: { prototype: object }): void {
  Object.defineProperty(type.prototype, COPY, { value: THIS_COPY });
}

/** @throws {TypeError} If `value` is bound to another copy. */
export function checkCopy(
  action: string,
  value: unknown,
  name = "its first argument",
): void {
  if (isObject(value) && COPY in value && value[COPY] !== THIS_COPY) {
    throw new TypeError(
      `${action}: ${name} comes from another copy of Balsa. Install only one version, and do not bundle it twice. In Next.js, add "@balsa/raft" to serverExternalPackages`,
    );
  }
}
