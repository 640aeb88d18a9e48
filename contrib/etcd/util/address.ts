/**
 * Addresses of the form `HOST:PORT`.
 *
 * @module
 */

/** An address to listen on or to connect to. */
export interface HostPort {
  /** A host name or an IP address, without brackets. */
  readonly host: string;
  readonly port: number;
}

const HOST_PORT = /^(?:\[([0-9A-Fa-f:.]+)\]|([^\s:\[\]/?#@]+)):(\d{1,5})$/;
/** Wildcard hosts for listening on every address, as `URL` formats them. */
const WILDCARDS: ReadonlySet<string> = new Set([
  "0.0.0.0",
  "[::]",
  "[::ffff:0:0]",
]);

/** Parses `host:port` or `[v6]:port`. Returns `undefined` for other text. */
export function parseHostPort(text: string): HostPort | undefined {
  const match = HOST_PORT.exec(text);
  if (match === null) return undefined;
  const port = Number(match[3]);
  if (port > 65_535) return undefined;
  return { host: match[1] ?? match[2] ?? "", port };
}

/** The inverse of {@linkcode parseHostPort}. */
export function formatHostPort({ host, port }: HostPort): string {
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/**
 * Returns true for a wildcard address, which works only for listening.
 * Recognizes different spellings, such as `0:80` and `[::0]:80`.
 */
export function isWildcard(address: HostPort): boolean {
  const url = `http://${formatHostPort(address)}`;
  return URL.canParse(url) && WILDCARDS.has(new URL(url).hostname);
}
