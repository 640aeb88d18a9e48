/**
 * Reads the certificates, tokens and secrets of a member.
 *
 * @module
 */
import type { Transport } from "@balsa/raft";
import type { TlsCredentials } from "@balsa/raft/transports/tcp";
import {
  type AccessTokens,
  CREDENTIAL_FILES,
  parseCertificates,
  ReloadedFiles,
  usage,
} from "../internal.ts";
import type { CredentialFile, CredentialFiles } from "../config/config.ts";
import type { ServerCertificate } from "../http/tls.ts";
import { messageOf } from "../util/errors.ts";
import { HttpCertificate } from "./certificate.ts";

/**
 * The credentials of a member. The functions return the newest ones. A
 * credential without a file is `undefined`.
 */
export interface Credentials {
  /** Tokens for the requests of clients and administrators. */
  readonly tokens: AccessTokens;
  /** Certificate of the etcd and admin ports. */
  readonly http: (() => ServerCertificate) | undefined;
  /** CAs for client certificates, in PEM. */
  readonly clientCa: (() => string) | undefined;
  /** CAs for wss:// connections to other members, in PEM. */
  readonly ca: (() => string) | undefined;
  /** Certificate for connections between members. */
  readonly tls: (() => TlsCredentials) | undefined;
  /** Secrets for connections between members. */
  readonly secret: (() => readonly string[]) | undefined;
  /**
   * Reloads changed files now, rather than on their next use. A new HTTP
   * certificate is checked and adopted only through this call. Never rejects.
   */
  readonly readChanged: () => Promise<void>;
  /**
   * Returns when the certificate of the ports expires, in milliseconds
   * since 1970, or `undefined` without one.
   */
  readonly httpExpiresAt: () => number | undefined;
}

/**
 * Loads the credential files, and reloads them when they change.
 *
 * @param log Writes a line to the log when the files have changed, or if
 *   clients would refuse a certificate.
 * @param httpHosts The names that the certificate of the ports needs.
 * @throws {ExitError} Code 2, if a file cannot be used.
 */
export function readCredentials(
  files: CredentialFiles,
  log: (line: string, level: "info" | "warn") => void,
  httpHosts: readonly string[] = [],
): Credentials {
  const reloaded: ReloadedFiles<unknown>[] = [];
  const read = <T>(
    names: readonly CredentialFile[],
    parse: (...texts: readonly string[]) => T,
    verb?: string,
  ): (() => T) | undefined => {
    const paths = names.flatMap((name) => files[name] ?? []);
    if (paths.length < names.length) return undefined;
    try {
      const found = new ReloadedFiles({ paths, parse, log, verb });
      reloaded.push(found);
      return () => found.value;
    } catch (error) {
      const flags = names.map((name) => `--${name}`).join(", ");
      throw usage(`Cannot use ${flags}: ${messageOf(error)}`);
    }
  };
  // `HttpCertificate` and the transport decide whether to use these files.
  const httpPair = read(
    ["http-tls-cert", "http-tls-key"],
    CREDENTIAL_FILES.pair,
    "checks",
  );
  const pair = read(["tls-cert", "tls-key"], CREDENTIAL_FILES.pair, "checks");
  const authorities = read(["tls-ca"], CREDENTIAL_FILES.certificates, "checks");
  const ca = read(["ca"], CREDENTIAL_FILES.certificates) ?? authorities;
  const http = httpPair && new HttpCertificate({
    read: () => ({ ...httpPair(), ca: ca?.() }),
    file: files["http-tls-cert"] ?? "",
    hosts: httpHosts,
    log,
  });
  const clientCa = read(["client-ca"], CREDENTIAL_FILES.certificates);
  const token = read(["token-file"], CREDENTIAL_FILES.tokens);
  const secret = read(["secret-file"], CREDENTIAL_FILES.secrets);
  if (clientCa !== undefined && token !== undefined) {
    log(
      "ignores --token-file, because the certificate of a client counts as its token",
      "warn",
    );
  }
  if (secret === undefined && overlap(clientCa?.(), authorities?.())) {
    log(
      "has the same authority in --client-ca and --tls-ca, so every client can act as a member; use another authority for clients, or add --secret-file",
      "warn",
    );
  }
  return {
    tokens: {
      // With a client CA, the ports already require a certificate.
      client: clientCa === undefined ? token : undefined,
      admin: read(["admin-token-file"], CREDENTIAL_FILES.tokens),
    },
    http: http && (() => http.inUse),
    clientCa,
    ca,
    tls: pair && authorities && (() => ({ ...pair(), ca: authorities() })),
    secret,
    async readChanged() {
      for (const file of reloaded) void file.value;
      await http?.check();
    },
    httpExpiresAt: () => http?.expiresAt,
  };
}

/**
 * Returns the earliest expiry of the member's certificates as a Unix time in
 * milliseconds, or 0 if there are none.
 */
export function certificateEnd(
  { httpExpiresAt }: Credentials,
  { credentials }: Transport,
): number {
  const ends = [httpExpiresAt() || [], credentials?.expiresAt || []].flat();
  return ends.length === 0 ? 0 : Math.min(...ends);
}

/** Returns true if two PEM texts have a certificate in common. */
function overlap(one?: string, other?: string): boolean {
  if (one === undefined || other === undefined) return false;
  const others = parseCertificates(other);
  return parseCertificates(one).some(({ raw }) =>
    others.some((certificate) => certificate.raw.equals(raw))
  );
}
