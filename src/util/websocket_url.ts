/**
 * The addresses of the WebSocket transport, as operators write them.
 *
 * @module
 */

/**
 * Wildcard addresses, which peers cannot dial. URL parsers normalize other
 * spellings, such as `0`, to these.
 */
const WILDCARDS: readonly string[] = ["0.0.0.0", "[::]", "[::ffff:0:0]"];

/** Returns true if the host of a URL or of `HOST:PORT` is a wildcard. */
export function hasWildcardHost(address: string): boolean {
  const url = `http://${address.replace(/^\w+:\/\//, "")}`;
  return URL.canParse(url) && WILDCARDS.includes(new URL(url).hostname);
}

/** Returns true for a `ws:` or `wss:` URL without credentials that peers can dial. */
export function isWebSocketUrl(text: string): boolean {
  if (!/^wss?:\/\/[^\s#]+$/.test(text) || !URL.canParse(text)) return false;
  const { hostname, password, port, username } = new URL(text);
  return username + password === "" && port !== "0" &&
    !WILDCARDS.includes(hostname);
}
