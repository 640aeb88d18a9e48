/**
 * Limits the reports about refused connections.
 *
 * @module
 */

import { setNewest } from "../../util/maps.ts";

/** Minimum milliseconds between two reports about the same peer and code. */
const PAUSE_MS = 60_000;
/** Maximum number of remembered servers and codes. */
const MAX_SERVERS = 4_096;
/**
 * Peers reported per server and code within `PAUSE_MS`. An unknown peer could
 * otherwise flood subscribers by claiming a new address each time.
 */
const MAX_PEERS = 8;

export interface RefusedConnection {
  /** Address from which the other host connected. */
  readonly remote: string;
  readonly code: string;
  readonly reason: string;
  /** The address that the peer claims to have, if it is known. */
  readonly address: string | undefined;
}

/** Decides which refusals a host reports. */
export class Refusals {
  #latest: (RefusedConnection & { readonly at: number }) | null = null;
  /**
   * For each server and code, the time of the latest report about each peer.
   * The server with the oldest report comes first.
   */
  readonly #servers = new Map<string, Map<string, number>>();

  /**
   * Adds a refusal. Returns true if the host should report it now. Ignores the
   * port of `remote`, because it differs for every attempt.
   */
  add(refusal: RefusedConnection, now: number): boolean {
    this.#latest = { ...refusal, at: now };
    const { address = "", code, remote } = refusal;
    const server = `${remote.replace(/:\d+$/, "")} ${code}`;
    const peers = this.#servers.get(server) ?? new Map<string, number>();
    for (const [peer, reportedAt] of peers) {
      if (now - reportedAt >= PAUSE_MS) peers.delete(peer);
    }
    if (peers.has(address) || peers.size >= MAX_PEERS) return false;
    peers.set(address, now);
    setNewest(this.#servers, server, peers, MAX_SERVERS);
    return true;
  }

  /** Returns the latest refusal, or `null` if there was none for a minute. */
  latest(now: number): RefusedConnection | null {
    const latest = this.#latest;
    return latest !== null && now - latest.at < PAUSE_MS ? latest : null;
  }
}
