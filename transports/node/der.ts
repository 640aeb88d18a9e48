/**
 * Reads the fields of a certificate that `X509Certificate` lacks or garbles.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import type { X509Certificate } from "node:crypto";

const TAG = {
  integer: 0x02,
  octets: 0x04,
  id: 0x06,
  sequence: 0x30,
  dnsName: 0x82,
  version: 0xa0,
  extensions: 0xa3,
};
const SUBJECT_ALT_NAME = "551d11";
const BASIC_CONSTRAINTS = "551d13";
const NAME_CONSTRAINTS = "551d1e";

export function isVersion1({ raw }: X509Certificate): boolean {
  return select(raw, TAG.sequence, TAG.sequence, TAG.version).length === 0;
}

/** Deno's `checkHost` is no substitute: it always accepts the common name. */
export function readDnsNames(certificate: X509Certificate): string[] {
  return readExtension(certificate, SUBJECT_ALT_NAME, TAG.dnsName)
    .map((name) => name.toString("latin1").toLowerCase());
}

/** Returns true if one name would read as two in Deno's `subjectaltname`. */
export function hasAmbiguousName(certificate: X509Certificate): boolean {
  return readExtension(certificate, SUBJECT_ALT_NAME)
    .some((names) => /, (DNS|IP Address):/.test(names.toString("latin1")));
}

export function hasNameConstraints(authority: X509Certificate): boolean {
  return readExtension(authority, NAME_CONSTRAINTS).length > 0;
}

/** Returns how many intermediates may follow an authority. */
export function readPathLength(authority: X509Certificate): number {
  const [limit] = readExtension(authority, BASIC_CONSTRAINTS, TAG.integer);
  return limit?.readUIntBE(0, limit.length) ?? Infinity;
}

/** Returns the bounds of the value of the DER element at an offset. */
export function valueAt(
  der: Buffer,
  at: number,
): { start: number; end: number } {
  const first = der.readUInt8(at + 1);
  const extra = Math.max(0, first - 0x80);
  const start = at + 2 + extra;
  const length = extra === 0 ? first : der.readUIntBE(at + 2, extra);
  return { start, end: start + length };
}

function readExtension(
  { raw }: X509Certificate,
  wanted: string,
  ...path: number[]
): Buffer[] {
  const { extensions, id, octets, sequence } = TAG;
  const [signed] = select(raw, sequence, sequence);
  return select(signed, extensions, sequence, sequence)
    .filter((extension) => select(extension, id)[0]?.toString("hex") === wanted)
    .flatMap((extension) => select(extension, octets, sequence, ...path));
}

/** Returns the values of all DER elements at a path of tags. */
function select(
  der: Buffer = Buffer.alloc(0),
  ...[tag, ...rest]: number[]
): Buffer[] {
  if (tag === undefined) return [der];
  const found: Buffer[] = [];
  for (let at = 0; at < der.length;) {
    const { start, end } = valueAt(der, at);
    if (der[at] === tag) {
      found.push(...select(der.subarray(start, end), ...rest));
    }
    at = end;
  }
  return found;
}
