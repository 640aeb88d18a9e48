/**
 * Lets a server refuse unknown peers before it upgrades their requests. Once a
 * socket is open, `Deno.serve` and Workers neither limit its messages nor drop a
 * peer that ignores the close frame, and each socket keeps a Durable Object awake.
 *
 * The dialler adds a MAC of the secret to the URL, since a standard `WebSocket`
 * cannot send headers. The token can be replayed and may appear in logs, so it
 * only gives access to the handshake.
 *
 * @module
 */
import { equalBytes } from "@noble/curves/utils.js";
import { toHex } from "../../src/util/bytes.ts";
import { deriveKey } from "../link/secret.ts";

const PARAMETER = /[?&]balsa-token=([0-9a-f]{64})/;

function deriveToken(secret: string): string {
  return toHex(deriveKey(secret, "upgrade"));
}

/** Returns the URL that a host with this secret dials. */
export function withToken(address: string, secret: string | undefined): string {
  if (secret === undefined) return address;
  return `${address}${address.includes("?") ? "&" : "?"}balsa-token=${
    deriveToken(secret)
  }`;
}

/** Removes the token from a URL, or from a message that quotes one. */
export function withoutToken(text: string): string {
  return text.replace(new RegExp(PARAMETER, "g"), "");
}

/** Returns true if a URL or a path has the token for one of the secrets. */
export function hasToken(url: string, secrets: readonly string[]): boolean {
  const encoder = new TextEncoder();
  const found = encoder.encode(PARAMETER.exec(url)?.[1]);
  return secrets.some((it) =>
    equalBytes(found, encoder.encode(deriveToken(it)))
  );
}
