/**
 * Decides which of the hosts with a trusted certificate may be members.
 *
 * @module
 */
import { X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import * as z from "zod/mini";
import { parseDer } from "./certificates.ts";
import { readDnsNames } from "./der.ts";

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
