/**
 * Reads JSON from a response that may come from a proxy.
 *
 * @module
 */

/** Parses JSON. Returns `null` if the text is not JSON. */
export function parseOrNull(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}
