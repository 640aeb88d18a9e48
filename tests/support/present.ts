/** Returns a value that the test expects to exist. */
export function present<T>(value: T | undefined): T {
  // Bundled programs use this function too, so it avoids @std/assert.
  if (value === undefined) throw new Error("Expected a value, found undefined");
  return value;
}
