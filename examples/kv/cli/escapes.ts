/**
 * Turns keys and values into single lines of text.
 *
 * @module
 */
import { Buffer, isUtf8 } from "node:buffer";
import { escapeControls } from "@balsa/raft/internal";
import { keyToBytes } from "@balsa/raft/machines/kv";

/**
 * Returns bytes as one line of text, with escaped backslashes and control
 * characters. If they are not UTF-8, all bytes except printable ASCII are escaped,
 * for example as `\xff`.
 */
export function escapeValue(value: Uint8Array): string {
  const isText = isUtf8(value);
  const text = Buffer.from(value).toString(isText ? "utf8" : "latin1")
    .replaceAll("\\", "\\\\");
  return isText ? escapeControls(text) : text.replace(
    /[^ -~]/g,
    (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`,
  );
}

/** Like {@linkcode escapeValue}, for the bytes that a key stands for. */
export function escapeKey(key: string): string {
  return escapeValue(keyToBytes(key));
}
