/**
 * Text that survives a round trip through UTF-8. Names and messages between
 * hosts are restricted to it, because other text would arrive altered.
 *
 * @module
 */

/** Completes the phrase "expected …" for text that {@linkcode isUtf8Text} refuses. */
export const UTF8_TEXT =
  "well-formed text without a byte order mark at the start";

/**
 * Whether text survives a UTF-8 round trip, which strips a leading byte order
 * mark.
 */
export function isUtf8Text(text: string): boolean {
  return text.charCodeAt(0) !== 0xfeff && text.isWellFormed();
}

/** Truncates a message and makes it safe for a UTF-8 round trip. */
export function toUtf8Text(message: string, maxLength: number): string {
  return message.replace(/^\ufeff+/, "").slice(0, maxLength).toWellFormed();
}

/** Runtimes limit the number of arguments of a call. */
const UNITS_PER_CALL = 4_096;

/** Returns the text with these code units, even if it is not well-formed. */
export function fromCodeUnits(units: Uint8Array | Uint16Array): string {
  let text = "";
  for (let at = 0; at < units.length; at += UNITS_PER_CALL) {
    // Spreading a typed array takes twice as long as this copy.
    const part = new Array<number>(Math.min(UNITS_PER_CALL, units.length - at));
    for (let to = 0; to < part.length; to++) part[to] = units[at + to] ?? 0;
    text += String.fromCharCode(...part);
  }
  return text;
}
