/**
 * Certificates and private keys in PEM. The runtimes differ in what they accept
 * around and within a block, so they get only the strict form of RFC 7468.
 *
 * @module
 */
import type * as z from "zod/mini";
import { confidential, describeNonString } from "./confidential.ts";

/** The label and the body of a block, and its last line unless that is lost. */
const BLOCK =
  /-----BEGIN ([A-Z\d ]+)-----((?:(?!-----)[^])*)(-----END \1-----)?/g;

/**
 * A certificate with its intermediates, or a list of CAs. Keys, comments and
 * other text around them are dropped.
 */
export const CERTIFICATES: z.ZodMiniType<string, unknown> = blocksOf(
  "certificate",
  /^CERTIFICATE$/,
);

/** A private key. Certificates and other text around it are dropped. */
export const PRIVATE_KEY: z.ZodMiniType<string, unknown> = blocksOf(
  "private key",
  /PRIVATE KEY$/,
  1,
);

/** Returns a block in the strict form. */
export function formatPem(label: string, base64: string): string {
  const lines = base64.match(/.{1,64}/g)?.join("\n");
  return `-----BEGIN ${label}-----\n${lines}\n-----END ${label}-----\n`;
}

/** @param most How many blocks count. Later ones are ignored, as in OpenSSL. */
function blocksOf(
  noun: string,
  labels: RegExp,
  most?: number,
): z.ZodMiniType<string, unknown> {
  return confidential("the content of a PEM file", (text, refuse) => {
    if (typeof text !== "string") return refuse(describeNonString(text));
    if (text.trim() === "") return refuse("is empty");
    // Windows PowerShell's `>>` appends UTF-16, which would pass as a comment.
    if (text.includes("-\0-\0-")) return refuse(`has an unreadable ${noun}`);
    const all = [...text.matchAll(BLOCK)];
    const blocks = all.filter(([, label = ""]) => labels.test(label));
    if (blocks.length === 0) {
      const other = all[0] ? `, but a block "${all[0][1]}"` : "";
      return refuse(`contains no ${noun}${other}`);
    }
    let pem = "";
    for (const [, label = "", body = "", end] of blocks.slice(0, most)) {
      if (/ENCRYPTED\b/.test(`${label} ${body}`)) {
        return refuse("has a passphrase (`openssl pkey` removes it)");
      }
      if (label.startsWith("OPENSSH")) return refuse("is an SSH key");
      if (body.includes("\\n")) {
        return refuse("has the two characters \\n in place of line breaks");
      }
      if (end === undefined) return refuse(`has an incomplete ${noun}`);
      const base64 = body.replace(/\s/g, "");
      if (!/^[A-Za-z\d+/]+=*$/.test(base64)) {
        return refuse(`has a damaged ${noun}`);
      }
      pem += formatPem(label, base64);
    }
    return pem;
  });
}
