/**
 * Prevents cross-site request forgery (CSRF) by refusing cross-origin requests.
 *
 * With DNS rebinding, an attacker points their own host name at this server, so
 * the browser treats their page as same-origin. The `Host` header still reveals
 * the attacker's name.
 *
 * @module
 */
import { Problem } from "./problem.ts";

/** Returns a header of a request. The name is in lower case. */
export type HeaderReader = (name: string) => string | undefined;

/** Matches IP addresses and `localhost` names. */
const ADDRESS = /^(\[[\da-f:.]+\]|\d+(\.\d+){3}|(.+\.)?localhost)$/;

/**
 * Refuses cross-origin requests, which browsers reveal in `Origin` or
 * `Sec-Fetch-Site`. Other clients send neither header. Over plain HTTP,
 * browsers also omit both from some reads, see {@linkcode refuseUnknownHost}.
 *
 * @param names The host names of this server. `null` allows all names, which is
 *   safe if the request needs a token: a foreign page does not have it.
 * @throws {Problem} 403.
 */
export function refuseForeignPage(
  header: HeaderReader,
  names: ReadonlySet<string> | null,
): void {
  const origin = header("origin");
  const site = header("sec-fetch-site");
  if (origin === undefined && site === undefined) return;
  const host = readHost(header);
  const isOwn = site === undefined
    ? origin?.toLowerCase().replace(/^https?:\/\//, "") === host
    : site === "same-origin" || site === "none";
  if (isOwn && (names === null || isKnown(host, names))) return;
  throw new Problem(
    403,
    "foreignPage",
    "Cannot accept a request from this web page: the page is from another server, or the Host header has none of the configured host names",
  );
}

/**
 * Refuses a read whose `Host` header has an unknown name. After DNS rebinding,
 * a browser's reads carry neither `Origin` nor `Sec-Fetch-Site` and look like
 * any other client's, so this check applies to all clients. Browser writes
 * always carry `Origin`.
 *
 * @param names The host names of this server.
 * @throws {Problem} 403.
 */
export function refuseUnknownHost(
  header: HeaderReader,
  names: ReadonlySet<string>,
): void {
  const host = readHost(header);
  // Browsers always send `Host`, so a request without it is not from a web
  // page.
  if (host === "" || isKnown(host, names)) return;
  throw new Problem(
    403,
    "foreignPage",
    `Cannot accept the request: its Host header is "${host}", expected an IP address, localhost or one of the configured host names`,
  );
}

function readHost(header: HeaderReader): string {
  return header("host")?.toLowerCase() ?? "";
}

function isKnown(host: string, names: ReadonlySet<string>): boolean {
  const name = host.replace(/:\d+$/, "");
  return ADDRESS.test(name) || names.has(name);
}
