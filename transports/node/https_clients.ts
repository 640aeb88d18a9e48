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
import { dropExpired, trustOptions } from "./certificates.ts";

/** PEM texts. Without `ca`, the authorities of the system are trusted. */
type ClientCredentials = {
  readonly [Name in "ca" | "cert" | "key"]?: string | undefined;
};

/** Many servers close idle connections after five seconds. */
const IDLE_MS = 4_000;
/** Bounds the clients that rotated credentials leave behind. */
const MAX_CLIENTS = 16;

/**
 * Pools connections per set of credentials. It resumes no TLS sessions, which
 * would outlive the server's certificate.
 */
const agent = new Agent({
  keepAlive: true,
  timeout: IDLE_MS,
  maxCachedSessions: 0,
});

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
  return { agent, cert, key, ...trust, rejectUnauthorized: true };
}

/** The clients by their options, the least recently used first. */
const clients = new Map<string, Deno.HttpClient>();

/**
 * Returns the `client` for Deno's `fetch`, which pools connections. It trusts
 * `ca` in addition to the authorities in `DENO_TLS_CA_STORE`.
 */
export function denoHttpClient(
  { ca, cert, key }: ClientCredentials,
): Deno.HttpClient {
  const options = {
    // Deno would trust an expired authority.
    caCerts: ca === undefined ? [] : [dropExpired(ca)],
    ...cert !== undefined && key !== undefined && { cert, key },
    http2: false,
    poolIdleTimeout: IDLE_MS,
  };
  const name = JSON.stringify(options);
  const client = clients.get(name) ?? Deno.createHttpClient(options);
  clients.delete(name);
  clients.set(name, client);
  for (const [oldest, unused] of clients) {
    if (clients.size <= MAX_CLIENTS) break;
    clients.delete(oldest);
    unused.close();
  }
  return client;
}
