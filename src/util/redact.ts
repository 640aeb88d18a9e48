/**
 * Keeps credentials out of error messages.
 *
 * @module
 */

/** Hides the passwords and query strings of all URLs, even malformed ones. */
export function redactUrls(text: string): string {
  // Both patterns also consume harmless text, so that it is not scanned again.
  return text
    .replace(/:\S+/g, (rest) => rest.replace(/^:(\/\/)?.*@/, ":$1…@"))
    .replace(/\?[^\s"=]+(=[^\s"]*)?/g, (all, value) => value ? "?…" : all);
}
