/**
 * Configures the HTTPS and `wss:` clients of each runtime for a private CA.
 *
 * Deno 2.9's `node:tls` client, and with it `node:https` and `ws`, accepts a
 * server that has only copied a certificate (denoland/deno#36248). On Deno, use
 * the global `fetch` and `WebSocket` instead.
 *
 * @module
 */
import { Agent, type RequestOptions } from "node:https";
import { messageOf } from "../../src/contracts/errors.ts";
import {
  cleanPair,
  dropExpired,
  parseCertificates,
  pemOf,
  trustOptions,
} from "./certificates.ts";

/** PEM texts. Without `ca`, the authorities of the system are trusted. */
type ClientCredentials = {
  readonly [Name in "ca" | "cert" | "key"]?: string | undefined;
};

/**
 * Returns credentials in the form that all runtimes read.
 *
 * @throws {RangeError} If a text is damaged, or only one of `cert` and `key`
 * is set.
 */
export function cleanCredentials(
  { ca, cert, key }: ClientCredentials,
): ClientCredentials {
  try {
    return {
      ...ca !== undefined && { ca: pemOf(parseCertificates(ca, "`ca`")) },
      ...(cert ?? key) !== undefined && cleanPair({ cert, key }),
    };
  } catch (error) {
    throw new RangeError(`Cannot use the TLS credentials: ${messageOf(error)}`);
  }
}

/** Many servers close idle connections after five seconds. */
const IDLE_MS = 4_000;
/**
 * How long a pool gets new requests. Its connections and TLS sessions would
 * otherwise outlive the certificates that they were opened with.
 */
const POOL_MS = 10_000;

/** Keeps a connection pool for each set of options, for a limited time. */
class Pools<Pool> {
  readonly #pools = new Map<string, { pool: Pool; end: number }>();
  readonly #release: (pool: Pool) => void;

  /** `release` must let running requests finish. */
  constructor(release: (pool: Pool) => void) {
    this.#release = release;
  }

  get(options: object, create: () => Pool): Pool {
    const now = performance.now();
    for (const [key, { end, pool }] of this.#pools) {
      if (now < end) continue;
      this.#pools.delete(key);
      this.#release(pool);
    }
    const key = JSON.stringify(options);
    const entry = this.#pools.get(key) ??
      { pool: create(), end: now + POOL_MS };
    this.#pools.set(key, entry);
    return entry.pool;
  }
}

// The connections of an unused agent time out by themselves.
const agents = new Pools<Agent>(() => {});
const clients = new Pools<Deno.HttpClient>((client) => client.close());

/**
 * Returns the options for `node:https` or `ws`.
 *
 * @throws {TypeError} On Deno.
 */
export function httpsOptions(
  { ca, cert, key }: ClientCredentials,
): Pick<RequestOptions, "agent" | "cert" | "key" | "rejectUnauthorized"> {
  if ("Deno" in globalThis) {
    throw new TypeError("Cannot authenticate a server with node:tls on Deno");
  }
  const trust = ca === undefined ? {} : trustOptions(dropExpired(ca) || ca);
  // Explicit, so that NODE_TLS_REJECT_UNAUTHORIZED cannot turn the check off.
  const options = { cert, key, ...trust, rejectUnauthorized: true };
  const create = () =>
    new Agent({ keepAlive: true, timeout: IDLE_MS, maxCachedSessions: 0 });
  return { ...options, agent: agents.get(options, create) };
}

/**
 * Returns the `client` for Deno's `fetch`. It trusts `ca` in addition
 * to the authorities in `DENO_TLS_CA_STORE`.
 */
export function denoHttpClient(
  { origin }: URL,
  { ca, cert, key }: ClientCredentials,
): Deno.HttpClient {
  const options = {
    // Deno would trust an expired authority.
    caCerts: ca === undefined ? [] : [dropExpired(ca)],
    ...cert !== undefined && key !== undefined && { cert, key },
    http2: false,
    poolIdleTimeout: IDLE_MS,
  };
  // A client would offer the TLS session of one port to all others of the host.
  return clients.get([origin, options], () => Deno.createHttpClient(options));
}
