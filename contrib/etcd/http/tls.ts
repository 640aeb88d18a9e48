/**
 * TLS for the client-facing ports, with optional client certificates.
 *
 * @module
 */
import type { Socket } from "node:net";
import { createServer, type Server, type TLSSocket } from "node:tls";
import {
  dropExpired,
  parseCertificates,
  PeerTrust,
  trustOptions,
} from "../internal.ts";

/** A certificate and its private key. */
export interface ServerCertificate {
  /** The certificate in PEM, followed by its intermediate certificates. */
  readonly cert: string;
  /** The private key in PEM, without a password. */
  readonly key: string;
}

/**
 * The TLS settings of a port. The functions may return new PEM data at any
 * time.
 */
export interface PortTlsOptions {
  /**
   * Returns the certificate for a new connection, which is closed when that
   * certificate expires. Default: none, so the port uses no TLS.
   */
  readonly tls?: (() => ServerCertificate) | undefined;
  /**
   * Returns CAs in PEM. Clients must present a certificate that one of them has
   * signed. A connection is closed when a certificate in its chain expires, or
   * a CA expires or is removed. Needs `tls`. Default: clients need no certificate.
   */
  readonly clientCa?: (() => string) | undefined;
  /**
   * Called with the IP address of a client and the reason when the port closes
   * a connection because of its certificate. The client does not learn the
   * reason.
   */
  readonly onRefused?: ((address: string, reason: string) => void) | undefined;
}

/**
 * `distrust` explains why the client's certificate is refused, or is `null`.
 */
type Secured = (socket: TLSSocket, distrust: string | null) => void;

/**
 * Runs a port's TLS handshakes. `node:https` is not used, because on Bun it can
 * neither reload the server certificate nor expose the client's.
 */
export class TlsHandshakes {
  readonly #tls: () => ServerCertificate;
  readonly #clientCa: (() => string) | undefined;
  readonly #trust = new PeerTrust();
  /** Handshakes in progress, by {@linkcode connectionKey}. */
  readonly #running = new Map<string, Secured>();
  /** Expiry time of the server certificate that each client received. */
  readonly #ends = new Map<TLSSocket, number>();
  #current: ServerCertificate & { ca: string | undefined; server: Server };

  /** Throws if the initial PEM data cannot be parsed. */
  constructor(tls: () => ServerCertificate, clientCa?: () => string) {
    this.#tls = tls;
    this.#clientCa = clientCa;
    this.#current = this.#load(tls(), this.#readClientCa());
  }

  /** Starts a handshake. The caller enforces a timeout. */
  start(socket: Socket, secured: Secured): void {
    const name = connectionKey(socket);
    this.#running.set(name, secured);
    socket.once("close", () => {
      if (this.#running.get(name) === secured) this.#running.delete(name);
    });
    this.#refresh().emit("connection", socket);
  }

  /** Closes the connections whose certificates may no longer be valid. */
  review(): void {
    this.#refresh();
    this.#trust.review(this.#current.ca ?? "");
    for (const [socket, end] of this.#ends) {
      if (end <= Date.now()) socket.destroy();
    }
  }

  /** Drops expired CAs, unless none would remain for a refusal to name. */
  #readClientCa(): string | undefined {
    const ca = this.#clientCa?.();
    return ca && (dropExpired(ca) || ca);
  }

  /** Returns the server for the latest valid PEM data. */
  #refresh(): Server {
    const { ca, cert, key } = this.#current;
    try {
      const [next, nextCa] = [this.#tls(), this.#readClientCa()];
      if (next.cert !== cert || next.key !== key || nextCa !== ca) {
        this.#current = this.#load(next, nextCa);
      }
    } catch {
      // A file may be half written, so the next call tries again.
    }
    return this.#current.server;
  }

  #load({ cert, key }: ServerCertificate, ca: string | undefined) {
    const ends = parseCertificates(cert).map((it) => Date.parse(it.validTo));
    const server = createServer({
      cert,
      key,
      // Prefer HTTP/1.1, so that only gRPC clients negotiate HTTP/2.
      ALPNProtocols: ["http/1.1", "h2"],
      // `PeerTrust` refuses clients, so that the port can say why.
      ...this.#clientCa &&
        { ...trustOptions(ca ?? ""), requestCert: true },
      rejectUnauthorized: false,
    }, (socket) => {
      const secured = this.#running.get(connectionKey(socket));
      if (secured === undefined) return void socket.destroy();
      // A client that accepts an expired certificate does not rely on it.
      const end = Math.min(...ends.filter((end) => end > Date.now()));
      this.#ends.set(socket, end);
      socket.once("close", () => this.#ends.delete(socket));
      secured(
        socket,
        ca === undefined ? null : this.#trust.admit(socket, ca, "the client"),
      );
    });
    server.on("tlsClientError", (_, socket) => socket.destroy());
    return { ca, cert, key, server };
  }
}

/** Returns a key shared by a TLS socket and its underlying TCP socket. */
function connectionKey(
  { localAddress, remoteAddress, remotePort }: Socket,
): string {
  return `${localAddress} ${remoteAddress} ${remotePort}`;
}
