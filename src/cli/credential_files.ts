/**
 * Parses the files with tokens and certificates.
 *
 * @module
 */
import { createPrivateKey } from "node:crypto";
import {
  parseCertificates,
  pemOf,
} from "../../transports/node/certificates.ts";

/**
 * Parses the content of a token file. Clients send the token in the first line.
 * Servers also accept the token in the second line.
 *
 * @throws {Error} If a token has a wrong form, or there are more than two.
 */
export function parseTokens(text = ""): readonly string[] {
  const tokens = parseLines(text);
  if (tokens.every((token) => /^[\x21-\x7e]{8,1000}$/.test(token))) {
    return tokens;
  }
  throw new Error(
    "A token must have 8 to 1000 visible ASCII characters without spaces",
  );
}

/**
 * Checks the certificates of a PEM file. If a newline between two of them is
 * missing, adds it, because `node:tls` would ignore the second one.
 *
 * @throws {Error} If a certificate is damaged, or there is none.
 */
export function normalizeCertificates(text = ""): string {
  return pemOf(parseCertificates(text));
}

/** Returns the one or two lines of a file. */
export function parseLines(text: string): readonly string[] {
  const lines = text.trim().split(/\n\s*/).map((line) => line.trimEnd());
  if (text.trim() !== "" && lines.length <= 2) return lines;
  throw new Error(
    `The file has ${
      text.trim() === "" ? 0 : lines.length
    } lines, expected 1 or 2`,
  );
}

/**
 * Checks that a certificate belongs to a key. On Deno, `createSecureContext`
 * accepts any strings, and then every handshake fails.
 */
export function parsePair(
  certificates: string = "",
  key: string = "",
): { readonly cert: string; readonly key: string } {
  const cert = normalizeCertificates(certificates);
  const [own] = parseCertificates(cert);
  if (own.checkPrivateKey(createPrivateKey(key))) return { cert, key };
  throw new Error("The certificate and the key do not belong together");
}
