/**
 * Makes Node resolve the library's name to its sources, as Deno does. Node would
 * follow `package.json`, whose exports are the compiled files.
 *
 * @module
 */
import { registerHooks } from "node:module";
import manifest from "../../../deno.json" with { type: "json" };

const ROOT = new URL("../../../", import.meta.url);
const SOURCES = new Map(
  Object.entries(manifest.exports).map((
    [subpath, file],
  ) => [manifest.name + subpath.slice(1), new URL(file, ROOT).href]),
);

registerHooks({
  resolve: (specifier, context, next) =>
    next(SOURCES.get(specifier) ?? specifier, context),
});
