/**
 * Verifies the signatures of certificates. On Deno 2.9,
 * `X509Certificate.verify` lacks RSA-PSS and P-521, which its TLS accepts.
 *
 * @module
 */
import { p521 } from "@noble/curves/nist.js";
import { Buffer } from "node:buffer";
import {
  constants,
  createHash,
  verify,
  type X509Certificate,
} from "node:crypto";
import { valueAt } from "./der.ts";

/** A signature algorithm that TLS accepts on all runtimes. */
interface Algorithm {
  readonly scheme: "ecdsa" | "ed25519" | "pkcs1" | "pss";
  /** Size of the SHA-2 hash. */
  readonly bits: number;
}

/** The algorithms by the content of their identifier, in hexadecimal DER. */
const ALGORITHMS: ReadonlyMap<string, Algorithm> = new Map([
  ["06032b6570", { scheme: "ed25519", bits: 512 }],
  ...[256, 384, 512].flatMap((bits, index): [string, Algorithm][] => {
    const hash = `300d06096086480165030402${byte(1 + index)}0500`;
    const mask = `301a06092a864886f70d010108${hash}`;
    const parameters = `3034a00f${hash}a11c${mask}a2030201${byte(bits / 8)}`;
    const pkcs1 = `06092a864886f70d0101${byte(11 + index)}`;
    return [
      [`06082a8648ce3d0403${byte(2 + index)}`, { scheme: "ecdsa", bits }],
      [pkcs1, { scheme: "pkcs1", bits }],
      [`${pkcs1}0500`, { scheme: "pkcs1", bits }],
      [`06092a864886f70d01010a${parameters}`, { scheme: "pss", bits }],
    ];
  }),
]);
/** The types and curves of keys that TLS accepts on all runtimes. */
const KEYS = ["rsa", "ed25519", "prime256v1", "secp384r1", "secp521r1"];

/** Returns true if `issuer` has signed a certificate. False if in doubt. */
export function hasSigned(
  issuer: X509Certificate,
  signed: X509Certificate,
): boolean {
  if (issuer.subject !== signed.issuer) return false;
  try {
    const key = issuer.publicKey;
    if (!("Deno" in globalThis)) return signed.verify(key);
    const { algorithm, content, signature } = partsOf(signed);
    const type = keyTypeOf(issuer);
    const hash = `sha${algorithm?.bits}`;
    if (algorithm?.scheme === "pss" && type === "rsa") {
      const padding = constants.RSA_PKCS1_PSS_PADDING;
      const saltLength = algorithm.bits / 8;
      return verify(hash, content, { key, padding, saltLength }, signature);
    }
    if (algorithm?.scheme === "ecdsa" && type === "secp521r1") {
      // Deno's `verify` refuses this curve with SHA-256, OpenSSL's default.
      const { x = "", y = "" } = key.export({ format: "jwk" });
      const point = [x, y].map((part) => Buffer.from(part, "base64url"));
      return p521.verify(
        signature,
        createHash(hash).update(content).digest(),
        Buffer.concat([Uint8Array.of(4), ...point]),
        { format: "der", lowS: false, prehash: false },
      );
    }
    return signed.verify(key);
  } catch {
    // Deno throws if the signature is for another type of key.
    return false;
  }
}

/**
 * Returns true if a signature cannot be verified because the runtime lacks its
 * algorithm or the issuer's type of key.
 */
export function isUnsupported(
  issuer: X509Certificate,
  signed: X509Certificate,
): boolean {
  // Node has all algorithms of OpenSSL.
  const isLimited = "Deno" in globalThis || "Bun" in globalThis;
  return isLimited && issuer.subject === signed.issuer &&
    !hasSigned(issuer, signed) &&
    (!KEYS.includes(keyTypeOf(issuer)) || !partsOf(signed).algorithm);
}

function keyTypeOf(certificate: X509Certificate): string {
  try {
    const key = certificate.publicKey;
    const type = key.asymmetricKeyType;
    return (type === "ec" ? key.asymmetricKeyDetails?.namedCurve : type) ?? "";
  } catch {
    // Deno cannot read keys that are only for RSA-PSS.
    return "";
  }
}

/** Splits a certificate into its three fields (RFC 5280, section 4.1). */
function partsOf({ raw }: X509Certificate): {
  readonly content: Uint8Array;
  readonly algorithm: Algorithm | undefined;
  readonly signature: Uint8Array;
} {
  const { start } = valueAt(raw, 0);
  const { end } = valueAt(raw, start);
  const name = valueAt(raw, end);
  const bits = valueAt(raw, name.end);
  return {
    content: raw.subarray(start, end),
    algorithm: ALGORITHMS.get(raw.toString("hex", name.start, name.end)),
    // A bit string begins with the number of its unused bits.
    signature: raw.subarray(bits.start + 1, bits.end),
  };
}

function byte(value: number): string {
  return value.toString(16).padStart(2, "0");
}
