/** Observes the SQLite calls of the engines, which are their crash points. */
import { runtimeDriver } from "../../../../storage/kv/sqlite.ts";

/** Calls `hook` before each call on any connection. Returns the undo function. */
export function beforeSqlCalls(hook: () => void): () => void {
  const sample = runtimeDriver()(":memory:");
  const prototype = Object.getPrototypeOf(sample);
  sample.close();
  const originals = ["exec", "prepare", "close"]
    .map((name) => [name, prototype[name]] as const);
  for (const [name, original] of originals) {
    prototype[name] = function (...args: unknown[]) {
      hook();
      return original.apply(this, args);
    };
  }
  return () => void Object.assign(prototype, Object.fromEntries(originals));
}
