/** Good and bad certificates, including some that `openssl` cannot write. */
import { Buffer } from "node:buffer";
import { generateKeyPairSync, type KeyObject, sign } from "node:crypto";
import type { Identity } from "./tls_peer.ts";

const hex = (text: string) => Buffer.from(text, "hex");

function der(tag: number, ...parts: Buffer[]): Buffer {
  const { length } = Buffer.concat(parts);
  const size = length < 0x80
    ? [length]
    : length < 0x100
    ? [0x81, length]
    : [0x82, length >> 8, length & 0xff];
  return Buffer.concat([Buffer.from([tag, ...size]), ...parts]);
}

const sequence = (...parts: Buffer[]) => der(0x30, ...parts);
const field = (id: string, value: Buffer) => sequence(der(6, hex(id)), value);
/** A name with this prefix is a PrintableString instead of a UTF8String. */
const PRINTABLE = "printable:";
function commonName(name: string): Buffer {
  const text = Buffer.from(name.replace(PRINTABLE, ""));
  const type = name.startsWith(PRINTABLE) ? 0x13 : 0x0c;
  return sequence(der(0x31, field("550403", der(type, text))));
}
const extension = (id: string, ...values: Buffer[]) =>
  field(id, der(4, sequence(...values)));
const dns = (name: string) => der(0x82, Buffer.from(name));

const ECDSA_SHA256 = hex("300a06082a8648ce3d040302");
const IS_CA = extension("551d13", hex("0101ff"));
const LOCALHOST = extension("551d11", dns("localhost"));
const ELSEWHERE = extension("551d11", dns("elsewhere.test"));
const withUri = (uri: string) =>
  extension("551d11", dns("elsewhere.test"), der(0x86, Buffer.from(uri)));
const IS_LAST_CA = extension("551d13", hex("0101ff020100"));
const CODE_SIGNING = extension("551d25", hex("06082b06010505070303"));
const ONLY_EMAIL = extension("551d25", hex("06082b06010505070304"));
const UNKNOWN = sequence(der(6, hex("2a0304")), hex("0101ff04020500"));
const ONLY_ELSEWHERE = extension(
  "551d1e",
  der(0xa0, sequence(dns("elsewhere.test"))),
);

interface Issuer {
  readonly name: string;
  readonly key: KeyObject;
}

/** Without an issuer it is self-signed, and without extensions X.509 v1. */
function issue(
  name: string,
  issuer: Issuer | null,
  extensions: readonly Buffer[] = [LOCALHOST],
  years: readonly [number, number] = [2020, 2126],
) {
  const { privateKey: key, publicKey } = generateKeyPairSync("ec", {
    namedCurve: "P-256",
  });
  const ifV3 = (bytes: Buffer) => extensions.length > 0 ? bytes : hex("");
  const content = sequence(
    ifV3(hex("a003020102")),
    der(2, Buffer.from(name)),
    ECDSA_SHA256,
    commonName(issuer?.name ?? name),
    sequence(...years.map((at) => der(0x18, Buffer.from(`${at}0101000000Z`)))),
    commonName(name),
    publicKey.export({ type: "spki", format: "der" }),
    ifV3(der(0xa3, sequence(...extensions))),
  );
  const bits = sign("sha256", content, issuer?.key ?? key);
  const signature = der(3, hex("00"), bits);
  const raw = sequence(content, ECDSA_SHA256, signature);
  return { name, key, content, signature, raw, chain: [raw] };
}

function toPem(raw: Buffer): string {
  const lines = raw.toString("base64").match(/.{1,64}/g)?.join("\n");
  return `-----BEGIN CERTIFICATE-----\n${lines}\n-----END CERTIFICATE-----\n`;
}

function exportKey({ key }: Issuer): string {
  return `${key.export({ type: "pkcs8", format: "pem" })}`;
}

const ca = issue("CA", null, [IS_CA]);
const v1Ca = issue("v1 CA", null, []);
/** Has the name of the real CA, but another key. */
const fakeCa = issue("CA", null, [IS_CA]);
const limitedCa = issue("limited", ca, [IS_CA, ONLY_ELSEWHERE]);
const limitedRoot = issue("limited root", null, [IS_CA, ONLY_ELSEWHERE]);
const emailCa = issue("e-mail", ca, [IS_CA, ONLY_EMAIL]);
const lastCa = issue("last", ca, [IS_LAST_CA]);
const excessCa = issue("excess", lastCa, [IS_CA]);
const member = issue("member", ca);
const { content, raw, signature } = member;

function below(issuer: Issuer & Identity, sent = issuer.chain): Identity {
  const { key, raw } = issue("leaf", issuer);
  return { key, chain: [raw, ...sent] };
}

/** Deno checks the chain of an X.509 v1 certificate with separate code. */
function v1Below(issuer: Issuer & Identity): Identity {
  const { key, raw } = issue("localhost", issuer, []);
  return { key, chain: [raw, ...issuer.chain] };
}

function keyless(...parts: Buffer[]): Identity {
  return { key: fakeCa.key, chain: [Buffer.concat(parts)] };
}

/** Encodes the length of a DER element with one byte too many. */
function padLength(element: Buffer): Buffer {
  const size = element.readUInt8(1);
  const padded = Buffer.from(size < 0x80 ? [0x81, size] : [size + 1, 0]);
  return Buffer.concat([element.subarray(0, 1), padded, element.subarray(2)]);
}

/** The credentials of the clients and servers under test. */
export const OWN = {
  ca: toPem(ca.raw) + toPem(v1Ca.raw) + toPem(limitedRoot.raw),
  cert: toPem(raw),
  key: exportKey(member),
};

/** A time at which only the certificates of {@linkcode EXPIRING} have expired. */
export const LATER = Date.UTC(2101, 0);

function expiring(which: "leaf" | "intermediate" | "root") {
  const years = (it: typeof which) =>
    [2020, it === which ? 2100 : 2126] as const;
  const root = issue("expiring root", null, [IS_CA], years("root"));
  const middle = issue("middle", root, [IS_CA], years("intermediate"));
  const leaf = issue("leaf", middle, [LOCALHOST], years("leaf"));
  return {
    ca: OWN.ca + toPem(root.raw),
    cert: toPem(leaf.raw) + toPem(middle.raw),
    key: exportKey(leaf),
  };
}

/** Credentials by the certificate that expires. Their `ca` also trusts `OWN`. */
export const EXPIRING = {
  leaf: expiring("leaf"),
  intermediate: expiring("intermediate"),
  root: expiring("root"),
};

/** What a peer at localhost may present. */
export const GOOD: Readonly<Record<string, Identity>> = {
  "good": member,
  "good chain": below(issue("intermediate", ca, [IS_CA])),
};

/** What it may not present. A keyless peer has copied a public certificate. */
export const BAD: Readonly<Record<string, Identity>> = {
  "keyless": keyless(raw),
  "keyless, trailing byte": keyless(raw, hex("00")),
  "keyless, padded length": keyless(padLength(raw)),
  "keyless, padded signature length": keyless(
    sequence(content, ECDSA_SHA256, padLength(signature)),
  ),
  "keyless, extra field": keyless(
    sequence(content, ECDSA_SHA256, signature, hex("0500")),
  ),
  "keyless, appended PEM": keyless(
    issue("x", fakeCa).raw,
    Buffer.from(`\n${toPem(raw)}`),
  ),
  "keyless, v1": keyless(issue("localhost", ca, []).raw),
  "keyless, v1 CA": keyless(v1Ca.raw),
  "keyless, CA": keyless(ca.raw),
  "self-made CA": issue("localhost", null, [IS_CA, LOCALHOST]),
  "self-made CA, with a trusted name": issue("CA", null, [IS_CA, LOCALHOST]),
  "self-signed v1": issue("localhost", null, []),
  "v1, expired": issue("localhost", ca, [], [2020, 2021]),
  "v1, non-CA issuer": v1Below(member),
  "v1, v1 issuer": v1Below(issue("v1", ca, [])),
  "v1, expired issuer": v1Below(issue("old", ca, [IS_CA], [2020, 2021])),
  "v1, CA for e-mail": v1Below(emailCa),
  "v1, path length": v1Below({
    ...excessCa,
    chain: [excessCa.raw, lastCa.raw],
  }),
  "v1 issuer": below(issue("v1", ca, [])),
  "CA for e-mail": below(emailCa),
  "path length": below(excessCa, [excessCa.raw, lastCa.raw]),
  "expired issuer": below(issue("old", ca, [IS_CA], [2020, 2021])),
  "unknown critical extension": issue("member", ca, [LOCALHOST, UNKNOWN]),
  "self-made v1": issue("localhost", fakeCa, []),
  "forged chain": below(issue("v1", fakeCa, [])),
  "garbage in the chain": below(fakeCa, [hex("3000")]),
  "other CA": issue("member", fakeCa),
  "expired": issue("member", ca, [LOCALHOST], [2020, 2021]),
  "not yet valid": issue("member", ca, [LOCALHOST], [2125, 2126]),
  "wrong name": issue("member", ca, [ELSEWHERE]),
  "name inside a URI": issue("member", ca, [withUri("a:b, DNS:localhost")]),
  "quoted name inside a URI": issue("member", ca, [
    withUri('a:b, "DNS:localhost"'),
  ]),
  "wrong usage": issue("member", ca, [LOCALHOST, CODE_SIGNING]),
  "non-CA issuer": below(member),
  "name constraint": below(limitedCa),
  "name constraint, padded": below(limitedCa, [padLength(limitedCa.raw)]),
  "name constraint, sent as PEM": below(limitedCa, [
    issue("limited", fakeCa, []).raw,
    Buffer.from(toPem(limitedCa.raw)),
  ]),
  "name constraint of a root": below(limitedRoot, [
    issue("limited root", fakeCa, []).raw,
  ]),
  "name constraint of a root, in another string type": below(
    { ...limitedRoot, name: `${PRINTABLE}limited root` },
    [
      issue(`${PRINTABLE}limited root`, { ...limitedRoot, key: fakeCa.key }, [])
        .raw,
    ],
  ),
  "CA for e-mail, sent as PEM": below(emailCa, [
    issue("e-mail", fakeCa, []).raw,
    Buffer.from(toPem(emailCa.raw)),
  ]),
  "path length, sent as PEM": below(excessCa, [
    issue("excess", fakeCa, []).raw,
    Buffer.from(toPem(excessCa.raw)),
    lastCa.raw,
  ]),
  "none": { key: fakeCa.key, chain: [] },
};
