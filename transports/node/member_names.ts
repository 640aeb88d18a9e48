/**
 * Decides which of the hosts with a trusted certificate may be members.
 *
 * @module
 */
import type { X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import * as z from "zod/mini";
import { commaList } from "../../src/codec/kinds/list.ts";

/** Returns true for an IP address, a host name or `*.DOMAIN`. */
function isMemberName(name: string): boolean {
  return isIP(name) !== 0 || /^(\*\.)?[\w-][\w.-]*$/.test(name);
}

/** Trims a name, and removes the brackets around an IPv6 address. */
function cleanName(name: string): string {
  return name.trim().replace(/^\[([^:]*:.*)\]$/, "$1");
}

/** The schema of the option `memberNames`. */
export const MEMBER_NAMES: z.ZodMiniOptional<
  z.ZodMiniType<string[], readonly string[]>
> = z
  .optional(
    commaList(
      z.string().check(
        z.overwrite(cleanName),
        z.refine(isMemberName, "a host name, an IP address or *.DOMAIN"),
      ),
    ).check(z.minLength(1)),
  );

/**
 * Deno does not escape `subjectAltName`, so a URI can contain what looks like a
 * DNS name. `checkHost` is not fooled by that, but cannot be used alone: on Deno,
 * it is case-sensitive and accepts the common name.
 */
function readDnsNames(certificate: X509Certificate): string[] {
  return (certificate.subjectAltName ?? "").split(", ")
    .flatMap((entry) => /^DNS:([\w*.-]+)$/.exec(entry)?.[1] ?? [])
    .filter((name) => certificate.checkHost(name, { wildcards: false }))
    .map((name) => name.toLowerCase());
}

/** Returns true if a certificate covers a host name or an IP address. */
export function isValidFor(
  certificate: X509Certificate,
  host: string,
): boolean {
  if (isIP(host) !== 0) return certificate.checkIP(host) !== undefined;
  const names = readDnsNames(certificate).map((name) => `DNS:${name}`);
  const peer = {
    ...certificate.toLegacyObject(),
    subjectaltname: names.join(", "),
  };
  return checkServerIdentity(host, peer) === undefined;
}

/**
 * Returns why `host` may not be a member, or `null`.
 *
 * @param certificate The caller verifies that it is trusted.
 */
export function checkMember(
  memberNames: readonly string[] | undefined,
  host: string,
  certificate: X509Certificate,
): string | null {
  if (memberNames === undefined) return null;
  const name = host.toLowerCase();
  const matches = [name, name.replace(/^[\w-]+\./, "*.")];
  const isListed = !name.includes("*") &&
    memberNames.some((listed) => matches.includes(listed.toLowerCase()));
  if (!isListed) return `${host} is not one of the allowed member names`;
  const isNamed = isIP(name) === 0
    ? readDnsNames(certificate).includes(name)
    : certificate.checkIP(name) !== undefined;
  return isNamed
    ? null
    : `the certificate does not include the subjectAltName ${host}; a wildcard or a common name does not identify a member`;
}
