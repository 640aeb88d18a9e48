/**
 * Reloads a host's TLS credentials, and adopts them only if they are valid.
 *
 * @module
 */
import { messageOf } from "../../src/contracts/errors.ts";
import type { CredentialStatus } from "../../src/contracts/transport.ts";
import { parseAddress } from "../link/channel.ts";
import { firstExpiry, parseCertificates } from "./certificates.ts";
import {
  checkTlsCredentials,
  normalize,
  type TlsCredentials,
  TlsCredentialsError,
} from "./credentials.ts";
import { checkMember } from "./member_names.ts";

/** Unchanged credentials are checked this often, as one can become valid. */
const RECHECK_MS = 60_000;
const KEEPS_OLD =
  "the host keeps its old TLS credentials, because it cannot use the new ones";
const HAS_NONE = "the host has no TLS credentials that its peers accept";

/** Holds the latest credentials that passed validation. */
export class OwnCredentials {
  readonly #read: () => TlsCredentials;
  protected readonly memberNames: readonly string[] | undefined;
  #inUse: TlsCredentials;
  /** The last result of `#read`. `undefined` if it must be checked again. */
  #seen: TlsCredentials | undefined;
  #status: CredentialStatus = {
    expiresAt: 0,
    renewBy: Infinity,
    problem: null,
  };
  #checkedAt = 0;
  /** When a certificate in `#inUse` expires and must be dropped from it. */
  #staleAt = Infinity;
  /** Resolves when all started checks have ended. Never rejects. */
  #checks: Promise<void> = Promise.resolve();
  #host = "";
  #report: (problem: string) => void = () => {};

  /** @throws {TlsCredentialsError} If the first credentials are damaged. */
  constructor(
    tls: TlsCredentials | (() => TlsCredentials),
    memberNames?: readonly string[],
  ) {
    this.memberNames = memberNames;
    this.#read = typeof tls === "function" ? tls : () => tls;
    this.#seen = { ...this.#read() };
    refuseOtherOptions(this.#seen);
    this.#inUse = normalize(this.#seen);
  }

  /** Describes the credentials in use, and why any newer ones were rejected. */
  get status(): CredentialStatus {
    return this.#status;
  }

  /**
   * Checks the first credentials.
   *
   * @param host The host name or IP address at which peers reach this host.
   * @param report Called after each later check that fails.
   * @throws {TlsCredentialsError} If peers would refuse the credentials.
   */
  async start(
    address: string,
    report: (problem: string) => void,
  ): Promise<void> {
    this.#host = parseAddress(address).host;
    this.#report = report;
    const reason = await this.#adopt(this.#inUse);
    if (reason !== null) throw new TlsCredentialsError(reason);
  }

  /** Returns the credentials for a new connection. Never rejects. */
  async current(): Promise<TlsCredentials> {
    if (Date.now() >= this.#staleAt) {
      this.#staleAt = Infinity;
      this.#seen = undefined;
      // The source may be failing, and an expired CA would refuse every peer.
      this.#checks = this.#checks.then(async () => {
        await this.#adopt(this.#inUse);
      });
    }
    try {
      const next = { ...this.#read() };
      if (this.#seen === undefined || !isSame(next, this.#seen)) {
        this.#seen = next;
        this.#checks = this.#checks.then(() => this.#consider(next));
      }
    } catch (error) {
      this.#seen = undefined;
      this.#fail(KEEPS_OLD, messageOf(error));
    }
    await this.#checks;
    return this.#inUse;
  }

  /**
   * Like {@linkcode current}, but also notices that a refused certificate has
   * become valid.
   */
  protected recheck(): Promise<TlsCredentials> {
    const isOld = Math.abs(Date.now() - this.#checkedAt) >= RECHECK_MS;
    if (this.#status.problem !== null || isOld) this.#seen = undefined;
    return this.current();
  }

  /** Resolves when no check is running. */
  settled(): Promise<void> {
    return this.#checks;
  }

  async #consider(next: TlsCredentials): Promise<void> {
    const reason = await this.#adopt(next);
    if (reason === null) {
      this.#status = { ...this.#status, problem: null };
      return;
    }
    // Try the certificate and the CA list separately, so that a mistake in one
    // does not block an update of the other.
    const old = this.#inUse;
    const mixed = [{ ...old, ca: next.ca }, { ...next, ca: old.ca }, old];
    for (const other of mixed) {
      if (!isSame(other, next) && await this.#adopt(other) === null) {
        return this.#fail(KEEPS_OLD, reason);
      }
    }
    this.#fail(HAS_NONE, reason);
  }

  /** Uses credentials if they pass the check. Otherwise, returns the reason. */
  async #adopt(given: TlsCredentials): Promise<string | null> {
    this.#checkedAt = Date.now();
    let credentials = given;
    try {
      credentials = normalize(given);
    } catch {
      // Validation reports the same error.
    }
    const { expiresAt, problems: [problem], renewBy } =
      await checkTlsCredentials(
        credentials,
        { hosts: [this.#host] },
      );
    if (problem !== undefined) return problem.message;
    const all = parseCertificates(credentials.cert + credentials.ca);
    const unlisted = checkMember(this.memberNames, this.#host, all[0]);
    if (unlisted !== null) return unlisted;
    this.#inUse = credentials;
    this.#staleAt = firstExpiry(all);
    this.#status = { ...this.#status, expiresAt, renewBy };
    return null;
  }

  #fail(result: string, reason: string): void {
    const problem = `${result}: ${reason}`;
    this.#status = { ...this.#status, problem };
    this.#report(problem);
  }
}

/** A restriction such as `memberNames` or Node's `crl` must not get lost. */
function refuseOtherOptions(tls: TlsCredentials): void {
  // Digits are the indexes of a string, which `normalize` reports.
  const other = Object.keys(tls).find((name) =>
    !/^(ca|cert|key|\d+)$/.test(name)
  );
  if (other === undefined) return;
  throw new TlsCredentialsError(
    `\`${other}\` would be ignored, because \`tls\` accepts only \`cert\`, \`key\` and \`ca\`. The transport's options belong next to \`tls\``,
  );
}

/** Returns true if both have the same certificate, key and authorities. */
export function isSame(a: TlsCredentials, b: TlsCredentials): boolean {
  return a.cert === b.cert && a.key === b.key && a.ca === b.ca;
}
