/**
 * Formats commands that an operator may paste into a POSIX shell.
 *
 * @module
 */

export function quoteWords(words: readonly string[]): string {
  return words.map((word) =>
    /^[\w.=-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`
  ).join(" ");
}
