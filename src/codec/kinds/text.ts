/**
 * Decodes text files, and recognizes those in another encoding.
 *
 * @module
 */

/** Follows the subject of an error message. */
export const NOT_UTF8 = "is not UTF-8 text";

/** Whether a string shows that UTF-16 or binary data was read as UTF-8. */
export function isMisdecoded(value: unknown): boolean {
  return typeof value === "string" &&
    (value.includes("\0") || value.includes("\ufffd"));
}

/**
 * Decodes UTF-8, and drops a byte order mark.
 *
 * @param subject Starts the error message, such as "the file".
 * @throws {TypeError} If the bytes are in another encoding, such as UTF-16.
 */
export function decodeText(bytes: Uint8Array, subject: string): string {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch (cause) {
    throw new TypeError(`${subject} ${NOT_UTF8}`, { cause });
  }
}
