/**
 * Writes `certificates.ts` and `algorithms.ts` for the TLS tests. They are
 * valid until 2126, so run this only to add one. It needs `openssl` 3.0,
 * because later versions cannot create certificates of X.509 version 1:
 *
 *     deno run -A tests/support/make_certificates.ts
 */
const PLACES = [
  "IP:127.0.0.1,IP:0:0:0:0:0:0:0:1,DNS:localhost",
  // The members of `deno task chaos --network`.
  "IP:10.87.0.1,IP:10.87.0.2,IP:10.87.0.3",
].join();
const VALID = ["20200101000000Z", "21260101000000Z"] as const;
const EXPIRED = ["20200101000000Z", "20210101000000Z"] as const;

const folder = await Deno.makeTempDir({ prefix: "balsa-certificates-" });
const options = { cwd: folder, stderr: "piped", stdout: "null" } as const;

async function openssl(...args: string[]): Promise<void> {
  const { success, stderr } = await new Deno.Command("openssl", {
    ...options,
    args,
  }).output();
  if (!success) throw new Error(new TextDecoder().decode(stderr));
}

const USAGES =
  "keyUsage=critical,digitalSignature\nextendedKeyUsage=serverAuth,clientAuth";
const AUTHORITY = "basicConstraints=critical,CA:TRUE";

/** Makes a key and a certificate that `authority` signs. */
async function issue(
  name: string,
  {
    authority,
    subject,
    extensions,
    keyOf,
    period = VALID,
    type = "P-256",
    signing = [],
  }: {
    readonly authority: string;
    readonly subject: string;
    /** Empty for a certificate of version 1. */
    readonly extensions: string;
    /** Uses the key of this certificate instead of a new one. */
    readonly keyOf?: string;
    readonly period?: readonly [from: string, to: string];
    /** The curve of the new key, or `rsa`. */
    readonly type?: string;
    /** Options of `openssl ca` for the signature. */
    readonly signing?: readonly string[];
  },
): Promise<void> {
  const key = keyOf
    ? ["-new", "-key", `${keyOf}.key`]
    : type === "rsa"
    ? ["-newkey", "rsa:2048"]
    : ["-newkey", "ec", "-pkeyopt", `ec_paramgen_curve:${type}`];
  const request = ["-keyout", `${name}.key`, "-out", `${name}.csr`];
  const subjectArgs = ["-nodes", "-subj", subject];
  await openssl("req", ...key, ...subjectArgs, ...request);
  await Deno.writeTextFile(`${folder}/extensions`, extensions);
  await Deno.writeTextFile(`${folder}/index.txt`, "");
  const signer = authority === name
    ? ["-selfsign", "-keyfile", `${name}.key`]
    : ["-cert", `${authority}.pem`, "-keyfile", `${authority}.key`];
  await openssl(
    ...["ca", "-batch", "-notext", "-config", "config", "-rand_serial"],
    ...extensions === "" ? [] : ["-extfile", "extensions"],
    ...["-in", `${name}.csr`, "-out", `${name}.pem`],
    ...["-startdate", period[0], "-enddate", period[1], ...signer],
    ...signing,
  );
}

await Deno.writeTextFile(
  `${folder}/config`,
  `[ca]
default_ca=tests
[tests]
database=index.txt
serial=serial
new_certs_dir=.
default_md=sha256
policy=names
[names]
commonName=optional
`,
);
// Both authorities have the same name, so that only their keys differ.
for (const name of ["ca", "otherCa"]) {
  await issue(name, {
    authority: name,
    subject: "/CN=Balsa tests",
    extensions: AUTHORITY,
  });
}
const subject = "/CN=Balsa tests: intermediate";
const intermediate = { authority: "ca", subject, extensions: AUTHORITY };
await issue("intermediate", intermediate);
await issue("expiredIntermediate", {
  ...intermediate,
  keyOf: "intermediate",
  period: EXPIRED,
});
await issue("expiredCa", {
  authority: "expiredCa",
  subject: "/CN=Balsa tests",
  extensions: AUTHORITY,
  keyOf: "ca",
  period: EXPIRED,
});
await issue("version1", { authority: "otherCa", subject, extensions: "" });
const hosts = [
  ["host", "ca", PLACES],
  ["renewed", "ca", `${PLACES}\n${USAGES}`],
  ["chained", "intermediate", PLACES],
  ["expired", "ca", PLACES, EXPIRED],
  ["elsewhere", "ca", "IP:127.0.0.9,DNS:elsewhere.example"],
  ["untrusted", "otherCa", PLACES],
  ["serverOnly", "ca", `${PLACES}\nextendedKeyUsage=serverAuth`],
  ["forged", "version1", PLACES],
] as const;
for (const [name, authority, names, period = VALID] of hosts) {
  await issue(name, {
    authority,
    subject: name === "chained" ? "/" : `/CN=${name}`,
    extensions: `subjectAltName=${names}`,
    period,
  });
}

async function read(file: string): Promise<string> {
  return `\`${(await Deno.readTextFile(`${folder}/${file}`)).trim()}\n\``;
}

const names = hosts.map(([name]) => `"${name}"`).join(" | ");
let text = `/**
 * Certificates and keys for the TLS tests. Written by \`make_certificates.ts\`.
 */
import type { TlsCredentials } from "../../transports/tcp/mod.ts";

type HostName = ${names};

/** The authority that the tests trust. */
export const CA = ${await read("ca.pem")};

/** Another authority with the same name. */
export const OTHER_CA = ${await read("otherCa.pem")};

/** An authority that \`CA\` has signed. */
export const INTERMEDIATE = ${await read("intermediate.pem")};

/** An earlier certificate for the key of \`CA\`. */
export const EXPIRED_CA = ${await read("expiredCa.pem")};

/** An earlier certificate for the key of \`INTERMEDIATE\`. */
export const EXPIRED_INTERMEDIATE = ${await read("expiredIntermediate.pem")};

const VERSION_1 = ${await read("version1.pem")};

/**
 * The credentials of hosts. Certificates without another description are valid
 * for 127.0.0.1, ::1, localhost and the members of \`deno task chaos --network\`.
 * \`CA\` has signed them.
 */
export const HOSTS: Readonly<Record<HostName, TlsCredentials>> = {
`;
const notes: Readonly<Record<string, string>> = {
  chained:
    "An intermediate authority has signed this one. Its subject is empty.",
  expired: "This one expired in 2021.",
  elsewhere: "This one is valid for 127.0.0.9 and elsewhere.example.",
  untrusted: "`OTHER_CA` has signed this one.",
  serverOnly: "Its extended key usage does not include `clientAuth`.",
  forged: "`OTHER_CA` has signed its intermediate, which has X.509 version 1.",
};
const chains: Readonly<Record<string, string>> = {
  chained: " + INTERMEDIATE",
  forged: " + VERSION_1",
};
for (const [name] of hosts) {
  if (notes[name] !== undefined) text += `  /** ${notes[name]} */\n`;
  const cert = await read(`${name}.pem`);
  const more = chains[name] ?? "";
  text += `  ${name}: {\n    cert: ${cert}${more},\n`;
  text += `    key: ${await read(`${name}.key`)},\n    ca: CA,\n  },\n`;
}
text += "};\n";
await Deno.writeTextFile(new URL("certificates.ts", import.meta.url), text);

const PSS = ["-sigopt", "rsa_padding_mode:pss", "-sigopt"];
const algorithms = [
  ["pss", "rsa", [...PSS, "rsa_pss_saltlen:digest"]],
  ["pssWithLongSalt", "rsa", [...PSS, "rsa_pss_saltlen:max"]],
  ["p521", "P-521", ["-md", "sha512"]],
  ["p521WithSha256", "P-521", []],
] as const;
text = `/**
 * Credentials whose authorities sign with less common algorithms. Written by
 * \`make_certificates.ts\`.
 */
export const SIGNED_WITH = {
`;
for (const [name, type, signing] of algorithms) {
  const authority = `${name}Ca`;
  const common = { authority, signing, subject: `/CN=${authority}` };
  await issue(authority, { ...common, type, extensions: AUTHORITY });
  const extensions = `subjectAltName=${PLACES}`;
  await issue(name, { ...common, subject: `/CN=${name}`, extensions });
  text += `  ${name}: {\n    cert: ${await read(`${name}.pem`)},\n`;
  text += `    key: ${await read(`${name}.key`)},\n`;
  text += `    ca: ${await read(`${authority}.pem`)},\n  },\n`;
}
text += "} as const;\n";
await Deno.writeTextFile(new URL("algorithms.ts", import.meta.url), text);
await Deno.remove(folder, { recursive: true });
