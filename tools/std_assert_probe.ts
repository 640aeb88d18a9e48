/** Loads `@std/assert`, to probe JSR and to bundle the package for Bun. */
export * from "@std/assert";
