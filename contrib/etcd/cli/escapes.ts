/**
 * Turns keys and values into single lines of text, and back.
 *
 * @module
 */
import { Buffer, isUtf8 } from "node:buffer";
import { keyFromBytes, keyToBytes } from "@balsa/raft/machines/kv";
import { type Call, escapeControls, usage } from "../internal/cli.ts";

/**
 * Returns bytes as one line of text, with escaped backslashes and control
 * characters. If they are not UTF-8, all bytes except printable ASCII are
 * escaped, for example as `\xff`.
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

/** Like {@linkcode escapeValue}, but for a key. */
export function escapeKey(key: string): string {
  return escapeValue(keyToBytes(key));
}

/**
 * Returns the bytes of an argument. With `--escaped`, it has the form of
 * {@linkcode escapeValue}.
 *
 * @throws {ExitError} Code 2, if an escape is malformed or the bytes are
 *   ambiguous.
 */
export function parseBytes({ flags }: Call, text: string): Uint8Array {
  const refuse = (why: string) => usage(`Cannot use "${text}": ${why}`);
  // The runtimes replace invalid UTF-8 with this character, so the command
  // would read or delete the wrong key.
  if (text.includes("\ufffd")) {
    throw refuse(
      "it is not UTF-8 or contains U+FFFD, expected --escaped and escapes such as \\xff",
    );
  }
  if (!flags.has("escaped")) return Buffer.from(text);
  const parts = text.split(/(\\(?:x[\da-f]{2}|u00[\da-f]{2}|.?))/is);
  return Buffer.concat(parts.map((part) => {
    if (!part.startsWith("\\")) return Buffer.from(part);
    if (/^\\x../.test(part)) return Buffer.from(part.slice(2), "hex");
    if (/^\\([\\bfnrt]|u....)$/.test(part)) {
      return Buffer.from(JSON.parse(`"${part}"`));
    }
    throw refuse(
      `${part} is no escape, expected one such as \\\\, \\t or \\xff`,
    );
  }));
}

/** Like {@linkcode parseBytes}, for a key or a prefix that may be missing. */
export function parseKey(
  call: Call,
  text: string | undefined,
): string | undefined {
  return text && keyFromBytes(parseBytes(call, text));
}
