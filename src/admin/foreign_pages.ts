/**
 * Prevents cross-site request forgery (CSRF) by refusing requests of web pages
 * that belong to another origin.
 *
 * An attacker can make the host name of a foreign page resolve to the address
 * of this server (DNS rebinding). The browser then believes that the page comes
 * from this server. But the `Host` header still contains the attacker's name.
 *
 * @module
 */
import { Problem } from "./problem.ts";

/** Returns a header of a request. The name is in lower case. */
export type HeaderReader = (name: string) => string | undefined;

/** Hosts that are IP addresses or names of this host. */
const ADDRESS = /^(\[[\da-f:.]+\]|\d+(\.\d+){3}|(.+\.)?localhost)$/;

/**
 * Refuses a request if its headers show that a foreign page has sent it.
 * Browsers describe the origin of the page in `Origin` or `Sec-Fetch-Site`.
 * Other programs send neither header. If a page uses HTTP, browsers also omit
 * both headers from some reads, see {@linkcode refuseUnknownHost}.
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
  const host = hostOf(header);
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
 * Refuses a read if its `Host` header contains an unknown name. If the name of an
 * attacker's page points at this server, the browser omits `Origin` and
 * `Sec-Fetch-Site` from reads. They then look like reads of other programs, so
 * this check applies to all programs. Browsers send `Origin` with every write.
 *
 * @param names The host names of this server.
 * @throws {Problem} 403.
 */
export function refuseUnknownHost(
  header: HeaderReader,
  names: ReadonlySet<string>,
): void {
  const host = hostOf(header);
  // Every browser sends the header, so allow requests without it.
  if (host === "" || isKnown(host, names)) return;
  throw new Problem(
    403,
    "foreignPage",
    `Cannot accept the request: its Host header is "${host}", expected an IP address, localhost or one of the configured host names`,
  );
}

function hostOf(header: HeaderReader): string {
  return header("host")?.toLowerCase() ?? "";
}

function isKnown(host: string, names: ReadonlySet<string>): boolean {
  const name = host.replace(/:\d+$/, "");
  return ADDRESS.test(name) || names.has(name);
}
