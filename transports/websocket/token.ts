/**
 * Lets a server refuse unknown peers before it upgrades their requests. Once a
 * socket is open, `Deno.serve` and Workers neither limit its messages nor drop a
 * peer that ignores the close frame, and each socket keeps a Durable Object awake.
 *
 * The dialler adds a token to the URL, since a standard `WebSocket` cannot send
 * headers. The token can be replayed and may appear in logs, so it only gives
 * access to the handshake. It names the address that was dialled, so that it
 * cannot create or wake any Durable Object but the one at that address.
 *
 * @module
 */
import { equalBytes } from "@noble/curves/utils.js";
import { deriveKey } from "../link/secret.ts";

/** The MAC of an address, followed by the address, both in hexadecimal. */
const PARAMETER = /[?&]balsa-token=([0-9a-f]{64})((?:[0-9a-f]{2})*)/;

/** Returns the URL that a host with this secret dials. */
export function withToken(address: string, secret: string | undefined): string {
  if (secret === undefined) return address;
  const target = new TextEncoder().encode(address).toHex();
  const token = deriveKey(secret, `upgrade ${target}`).toHex() + target;
  return `${address}${address.includes("?") ? "&" : "?"}balsa-token=${token}`;
}

/** Removes the token from a URL, or from a message that quotes one. */
export function withoutToken(text: string): string {
  return text.replace(new RegExp(PARAMETER, "g"), "");
}

/**
 * Returns the address for which the token in a URL or a path was made, or
 * `undefined` if it was made with none of the secrets. The address can differ
 * from the URL, because proxies rewrite hosts and paths.
 */
export function authorizedAddress(
  url: string,
  secrets: readonly string[],
): string | undefined {
  const [, mac = "", target = ""] = PARAMETER.exec(url) ?? [];
  const isValid = secrets.some((secret) =>
    equalBytes(Uint8Array.fromHex(mac), deriveKey(secret, `upgrade ${target}`))
  );
  return isValid
    ? new TextDecoder().decode(Uint8Array.fromHex(target))
    : undefined;
}
