/**
 * Host names, `host:port` and URLs.
 *
 * @module
 */
import * as z from "zod/mini";
import { redactUrls } from "../../util/redact.ts";
import { isWebSocketUrl } from "../../util/websocket_url.ts";
import { describeSlip, noSlips, type Slip, SLIPS } from "./slips.ts";

/** A host and a port. */
export interface HostPort {
  /** Host name or IP address, without brackets. */
  readonly host: string;
  /** Port number, up to 65535. */
  readonly port: number;
}

const ADDRESS_SLIPS: readonly Slip[] = [
  ...SLIPS,
  // Splitting a list leaves one quote on its first item and one on its last.
  [/^["'“‘]|["'”’]$/, "includes a quote"],
];

/**
 * A host, an address or a URL in the syntax of any transport. Whitespace around
 * it means nothing, so it is trimmed.
 */
export const ADDRESS: z.ZodMiniString<string> = z.string().check(
  z.trim(),
  noSlips("an address", ADDRESS_SLIPS),
);

const HOST_PORT =
  /^(?:\[([\da-f:.]+(?:%[\w.-]+)?)\]|([^:[\]\s/?#@,="']+)):(\d{1,5})$/i;

/** Parses `host:port` or `[v6]:port`. Returns `undefined` for other text. */
export function parseHostPort(text: string): HostPort | undefined {
  const [, ipv6, name, port] = HOST_PORT.exec(text) ?? [];
  const host = ipv6 ?? name;
  const isValid = host !== undefined && Number(port) <= 65_535;
  return isValid ? { host, port: Number(port) } : undefined;
}

/** Like {@linkcode parseHostPort}, but throws a `RangeError` for other text. */
export function parseAddress(text: string): HostPort {
  const parsed = parseHostPort(text);
  if (parsed !== undefined) return parsed;
  throw new RangeError(
    `Cannot parse an address: it ${describeBadAddress(text)}`,
  );
}

/** Returns true for a `host:port` or a WebSocket URL that peers can dial. */
export function isPeerAddress(text: string): boolean {
  // A URL cannot have the zone of an IPv6 address.
  const url = parseHostPort(text)
    ? `ws://${text.replace(/%[^%\]]*\]/, "]")}`
    : text;
  return isWebSocketUrl(url) && ADDRESS.safeParse(text).success;
}

/** The inverse of {@linkcode parseHostPort}. */
export function formatHostPort({ host, port }: HostPort): string {
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/** Follows the expected form, if `text` has an IPv6 address without brackets. */
export function adviseOnBrackets(text: string): string {
  return /^(\w+:\/\/)?[\da-f]*:[\da-f]*:[\da-f:.]*(\/|$)/i.test(text)
    ? ' with an IPv6 address in brackets, such as "[::1]:9000"'
    : "";
}

/** Returns why a text is not `host:port`, to follow its subject. */
export function describeBadAddress(text: string): string {
  const hint = adviseOnBrackets(text);
  const slip = text && describeSlip(text, ADDRESS_SLIPS);
  return `is ${slip || `"${redactUrls(text)}"`}, expected "host:port"${hint}`;
}

/**
 * Splits `host:port` or a URL into what servers such as `Deno.serve` listen on.
 * Unlike in a `URL`, an IPv6 address has no brackets, and a default port is a
 * number.
 *
 * @throws {RangeError} If the text has another form.
 *
 * @example
 * ```ts
 * import { parseListenAddress } from "@balsa/raft";
 * import assert from "node:assert/strict";
 *
 * const where = parseListenAddress("http://[::1]:8001");
 * assert.deepEqual(where, { hostname: "::1", port: 8001 });
 * ```
 */
export function parseListenAddress(
  address: string,
): { hostname: string; port: number } {
  let text = address.trim();
  if (/^(http|ws)s?:\/\//i.test(text) && URL.canParse(text)) {
    const { hostname, port, protocol } = new URL(text);
    const isTls = protocol === "https:" || protocol === "wss:";
    text = `${hostname}:${port || (isTls ? 443 : 80)}`;
  }
  const { host, port } = parseAddress(text);
  return { hostname: host, port };
}
