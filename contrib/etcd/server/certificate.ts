/**
 * The TLS certificate of the etcd and admin ports.
 *
 * @module
 */
import {
  checkTlsCredentials,
  parseCertificates,
  parseHostPort,
  type TlsProblem,
} from "../internal.ts";
import type { ServeConfig } from "../config/config.ts";
import type { ServerCertificate } from "../http/tls.ts";
import { messageOf } from "../util/errors.ts";

/** A refused certificate is checked this often, because it may become valid. */
const RECHECK_MS = 10_000;

/** The content of the files, in PEM. */
interface Files extends ServerCertificate {
  /** The CAs that should have issued the certificate. */
  readonly ca: string | undefined;
}

/** Options of {@linkcode HttpCertificate}. */
export interface HttpCertificateOptions {
  /** Returns the newest files. The key belongs to the certificate. */
  readonly read: () => Files;
  /** Path of the certificate, for the log. */
  readonly file: string;
  /** The host names that the certificate must cover. */
  readonly hosts: readonly string[];
  readonly log: (line: string, level: "info" | "warn") => void;
}

export function advertisedHosts(
  { advertise, "etcd-advertise": etcdAdvertise, http }: ServeConfig,
): readonly string[] {
  const parseHost = (address = "") => parseHostPort(address)?.host;
  return [parseHost(advertise) ?? http.host, parseHost(etcdAdvertise) ?? []]
    .flat();
}

/**
 * Replaces the certificate only if the new one passes every check that the old
 * one passes. If the member trusts neither, clients must be using a CA unknown
 * to it, and the new chain must lead to the same issuer as the old one.
 *
 * The first certificate is used even if it fails a check, with a warning. The
 * cluster needs the vote of this member, and clients may have other CAs or
 * reach the member under another name.
 */
export class HttpCertificate {
  /** Expiry as a Unix time in milliseconds, or 0 before the first check. */
  expiresAt = 0;
  readonly #options: HttpCertificateOptions;
  #inUse: Files;
  /** The files at the last check. */
  #seen: Files | undefined;
  #checkedAt = -Infinity;
  #checks: Promise<void> = Promise.resolve();
  #lastWarning = "";

  /** Call {@linkcode check} after construction. */
  constructor(options: HttpCertificateOptions) {
    this.#options = options;
    this.#inUse = options.read();
  }

  /** The certificate for new connections. */
  get inUse(): ServerCertificate {
    return this.#inUse;
  }

  /** Checks the newest files if necessary. Never rejects. */
  check(): Promise<void> {
    return this.#checks = this.#checks.then(() => this.#check())
      .catch((error) => this.#keep(messageOf(error)));
  }

  async #check(): Promise<void> {
    const { file, hosts, log, read } = this.#options;
    const next = read();
    const now = performance.now();
    const isSeen = next.cert === this.#seen?.cert && next.ca === this.#seen.ca;
    if (isSeen && now - this.#checkedAt < RECHECK_MS) return;
    this.#seen = next;
    this.#checkedAt = now;
    const check = (files: Files) =>
      checkTlsCredentials({ ...files, ca: next.ca }, { hosts, mutual: false });
    const { expiresAt, problems } = await check(next);
    if (next.cert !== this.#inUse.cert) {
      const old = await check(this.#inUse);
      const isNew = ({ kind }: TlsProblem) =>
        !old.problems.some((problem) => problem.kind === kind);
      const worse = problems.find(isNew);
      if (worse !== undefined) return this.#keep(worse.message);
      // No client accepts an expired certificate, whoever has issued it.
      const isOldInUse = old.expiresAt > Date.now();
      if (isOldInUse && problems.some(({ kind }) => kind === "trust")) {
        const gap = findGap(next.cert, this.#inUse.cert);
        if (gap !== undefined) return this.#keep(gap);
      }
      this.#inUse = next;
      log(`uses the new certificate in ${file}`, "info");
    }
    this.expiresAt = expiresAt;
    const [problem] = problems;
    const advice = problem?.kind === "trust" ? "; see --ca" : "";
    this.#warn(
      problem === undefined
        ? ""
        : `uses the certificate in ${file}, but clients and other members may refuse it: ${problem.message}${advice}`,
    );
  }

  #keep(reason: string): void {
    this.#warn(
      `keeps its old certificate, because clients would refuse the one in ${this.#options.file}: ${reason}`,
    );
  }

  #warn(line: string): void {
    if (line !== "" && line !== this.#lastWarning) {
      this.#options.log(line, "warn");
    }
    this.#lastWarning = line;
  }
}

/** Explains why a chain does not lead to the same top issuer as `old`. */
function findGap(cert: string, old: string): string | undefined {
  const needed = listIssuers(old).at(-1) ?? "";
  const issuers = listIssuers(cert);
  if (issuers.includes(needed)) return undefined;
  return `its chain ends at the issuer ${issuers.at(-1)} instead of ${needed}` +
    "; add the missing intermediate certificate, or name the new authority with --ca";
}

/**
 * Returns the quoted names of the issuers in a chain, from the leaf upwards.
 */
function listIssuers(pem: string): readonly string[] {
  const chain = parseCertificates(pem);
  const names: string[] = [];
  let link = chain.at(0);
  while (link !== undefined && !names.includes(link.issuer)) {
    const { issuer } = link;
    names.push(issuer);
    link = chain.find(({ subject }) => subject === issuer);
  }
  return names.map((name = "") => JSON.stringify(name.replaceAll("\n", ", ")));
}
