/** By default, `@hono/node-server` replaces the global `Request` and `Response`. */

const NATIVE = { Request, Response };

/** Later tests need the runtime's classes: `Deno.serve` refuses any others. */
export function restoreFetchGlobals(): void {
  for (const [name, value] of Object.entries(NATIVE)) {
    Object.defineProperty(globalThis, name, { value });
  }
}
