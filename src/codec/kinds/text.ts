/**
 * Turns the content of a text file into a string.
 *
 * @module
 */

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
    throw new TypeError(`${subject} is not UTF-8 text`, { cause });
  }
}
