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

/**
 * Call this before `fetch`, whose own error quotes the value. A typical cause
 * is a token file that has two lines during a rotation.
 *
 * @throws {TypeError} If the value is not allowed in an HTTP header.
 */
export function checkHeaderValue(name: string, value: string): void {
  if (/^[\t -~\x80-\xff]*[\r\n]*$/.test(value)) return;
  throw new TypeError(
    `${name} contains a line break or another character that HTTP headers do not allow`,
  );
}
