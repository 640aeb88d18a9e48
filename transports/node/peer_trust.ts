/**
 * Decides whether the certificate of a TLS peer is trusted, with the same result
 * on all runtimes.
 *
 * @module
 */
import type { PeerCertificate, TLSSocket } from "node:tls";
import { includesAll, recheckPeer } from "./certificates.ts";

/** Checks peers, and remembers the valid certificates for resumed sessions. */
export class PeerTrust {
  /**
   * Valid certificates by fingerprint, each with its expiry time and the CAs
   * that it was last verified against.
   */
  readonly #checked = new Map<string, { ca: string; end: number }>();

  /**
   * Returns `null` if the peer can be trusted, otherwise the reason.
   *
   * @param ca The authorities that the handshake has used, in PEM.
   * @param who The name of the peer in the reason.
   */
  distrustOf(socket: TLSSocket, ca: string, who: string): string | null {
    const certificate = socket.getPeerCertificate();
    if (!certificate?.valid_to) return `${who} has no certificate`;
    const { fingerprint256, valid_from: start, valid_to: end } = certificate;
    if (socket.isSessionReused()) {
      // Some runtimes do not check the certificate of a resumed session.
      const before = this.#checked.get(fingerprint256);
      const isTrusted = before !== undefined && includesAll(ca, before.ca) &&
        before.end > Date.now();
      return isTrusted
        ? null
        : `${who} resumed a TLS session whose certificate is not trusted`;
    }
    const reason = socket.authorized
      ? recheckPeer(socket, ca)
      : socket.authorizationError ?? "no valid authority signed it";
    if (reason === null) {
      const now = Date.now();
      for (const [fingerprint, { end }] of this.#checked) {
        if (end <= now) this.#checked.delete(fingerprint);
      }
      this.#checked.set(fingerprint256, { ca, end: Date.parse(end) });
      return null;
    }
    const names = namesOf(certificate);
    return `the certificate of ${who} is not trusted: ${reason} (it is for ${names} and valid from ${start} until ${end})`;
  }
}

/** Returns the names in a certificate, for a message. */
export function namesOf({ subject, subjectaltname }: PeerCertificate): string {
  return (subjectaltname || `CN=${subject?.CN}`).slice(0, 200);
}
