/**
 * Skips strings in a JSON text. They are most of a large text, and `indexOf`
 * searches them many times faster than a loop.
 *
 * @module
 */

/**
 * Returns the position of the quote that closes the string, or the length of the
 * text if there is none. Takes time linear in the length of the string.
 *
 * @param start The position of the opening quote.
 */
export function findStringEnd(json: string, start: number): number {
  for (let at = start; (at = json.indexOf('"', at + 1)) >= 0;) {
    let backslashes = 0;
    while (json[at - backslashes - 1] === "\\") backslashes++;
    if (backslashes % 2 === 0) return at;
  }
  return json.length;
}
