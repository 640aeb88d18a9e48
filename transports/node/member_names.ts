/**
 * Decides which of the hosts with a trusted certificate may be members.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import * as z from "zod/mini";
import { parseDer } from "./certificates.ts";

/** Returns true for an IP address, a host name or `*.DOMAIN`. */
function isMemberName(name: string): boolean {
  return isIP(name) !== 0 || /^(\*\.)?[\w-][\w.-]*$/.test(name);
}

/** The schema of the option `memberNames`. */
export const MEMBER_NAMES: z.ZodMiniOptional<
  z.ZodMiniType<string[], string[]>
> = z
  .optional(
    z.array(
      z.string().check(
        z.refine(isMemberName, "a host name, an IP address or *.DOMAIN"),
      ),
    ).check(z.minLength(1)),
  );

/**
 * Returns why `host` may not be a member, or `null`.
 *
 * @param certificate In PEM or DER. The caller verifies that it is trusted.
 */
export function checkMember(
  memberNames: readonly string[] | undefined,
  host: string,
  certificate: string | Uint8Array,
): string | null {
  if (memberNames === undefined) return null;
  const name = host.toLowerCase();
  const matches = [name, name.replace(/^[\w-]+\./, "*.")];
  const isListed = !name.includes("*") &&
    memberNames.some((listed) => matches.includes(listed.toLowerCase()));
  if (!isListed) return `${host} is not one of the allowed member names`;
  const parsed = typeof certificate === "string"
    ? new X509Certificate(certificate)
    : parseDer(certificate);
  const isNamed = isIP(name) === 0
    ? readDnsNames(parsed).includes(name)
    : parsed.checkIP(name) !== undefined;
  return isNamed
    ? null
    : `the certificate lacks the subjectAltName ${host}; a wildcard or a common name does not identify a member`;
}

const TAG = {
  octets: 0x04,
  id: 0x06,
  sequence: 0x30,
  dnsName: 0x82,
  extensions: 0xa3,
};
const SUBJECT_ALT_NAME = Buffer.from("551d11", "hex");

/**
 * Reads the DER, because Deno's `checkHost` always accepts the common name, and
 * its `subjectAltName` does not escape a URI that contains ", DNS:".
 */
function readDnsNames({ raw }: X509Certificate): string[] {
  const { dnsName, extensions, id, octets, sequence } = TAG;
  const [signed] = select(raw, sequence, sequence);
  return select(signed, extensions, sequence, sequence)
    .filter((extension) => select(extension, id)[0]?.equals(SUBJECT_ALT_NAME))
    .flatMap((extension) => select(extension, octets, sequence, dnsName))
    .map((name) => name.toString("latin1").toLowerCase());
}

/** Returns the contents of all DER elements at a path of tags. */
function select(
  der: Buffer = Buffer.alloc(0),
  ...[tag, ...rest]: number[]
): Buffer[] {
  if (tag === undefined) return [der];
  const found: Buffer[] = [];
  for (let at = 0; at < der.length;) {
    const first = der.readUInt8(at + 1);
    const extra = Math.max(0, first - 0x80);
    const start = at + 2 + extra;
    const end = start + (first < 0x80 ? first : der.readUIntBE(at + 2, extra));
    if (der[at] === tag) {
      found.push(...select(der.subarray(start, end), ...rest));
    }
    at = end;
  }
  return found;
}
