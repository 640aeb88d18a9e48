/**
 * Turns keys and values into single lines of text.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { escapeControls } from "@balsa/raft/internal";

/** Escapes backslashes and control characters, so that the text is one line. */
export function escapeText(text: string): string {
  return escapeControls(text.replaceAll("\\", "\\\\"));
}

/**
 * Returns a value, which is given in base64, as one line of text. If it is not
 * UTF-8, all bytes except printable ASCII are escaped, for example as `\xff`.
 */
export function escapeValue(base64: string): string {
  const bytes = Buffer.from(base64, "base64");
  const text = bytes.toString();
  if (Buffer.from(text).equals(bytes)) return escapeText(text);
  return bytes.toString("latin1").replaceAll("\\", "\\\\").replace(
    /[^ -~]/g,
    (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`,
  );
}
