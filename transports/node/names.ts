/**
 * Looks up host names for connections.
 *
 * If a name server does not respond, the operating system asks the next name
 * server after 5 s. The attempt to connect times out earlier. Therefore the
 * lookup continues after the attempt has ended, and later attempts use its
 * result.
 *
 * @module
 */
import type { LookupAddress } from "node:dns";
import { lookup } from "node:dns/promises";
import type { LookupFunction } from "node:net";
import { isGranted } from "../../src/util/runtime.ts";
import type { HostPort } from "../link/channel.ts";

/**
 * Milliseconds for which the result of a lookup is reused. This is longer than
 * the usual pause between two attempts to connect.
 */
const KEPT_MS = 1_000;

/** Starts a new lookup of a name. */
export type Lookup = (name: string, hints?: number) => Promise<LookupAddress[]>;

/** Runs at most one lookup of each name at a time. */
export class Names {
  readonly #lookup: Lookup;
  readonly #now: () => number;
  /** Lookups that are running or have recently succeeded. */
  readonly #lookups = new Map<
    string,
    { readonly addresses: Promise<LookupAddress[]>; endsAt: number }
  >();

  /** Creates the object. `now` returns the monotonic time in milliseconds. */
  constructor(lookup: Lookup, now: () => number) {
    this.#lookup = lookup;
    this.#now = now;
  }

  /** Returns the IP addresses of a host. There is at least one. */
  find(name: string, hints?: number): Promise<LookupAddress[]> {
    const now = this.#now();
    for (const [name, { endsAt }] of this.#lookups) {
      if (now >= endsAt) this.#lookups.delete(name);
    }
    const known = this.#lookups.get(name);
    if (known !== undefined) return known.addresses;
    const addresses = this.#lookup(name, hints);
    const started = { addresses, endsAt: Infinity };
    this.#lookups.set(name, started);
    addresses.then(
      () => started.endsAt = this.#now() + KEPT_MS,
      () => this.#lookups.delete(name),
    );
    return addresses;
  }

  /**
   * Like `find`, but ignores cached results. Still shares a lookup in progress.
   */
  findAgain(name: string): Promise<LookupAddress[]> {
    if (this.#lookups.get(name)?.endsAt !== Infinity) {
      this.#lookups.delete(name);
    }
    return this.find(name);
  }
}

/** The lookups of this process. */
export const names: Names = new Names(
  (name, hints) => lookup(name, { all: true, hints }),
  () => performance.now(),
);

/** Returns all IPv4 and IPv6 addresses that a name has now. */
export async function findIps(name: string): Promise<readonly string[]> {
  return (await names.findAgain(name)).map(({ address }) => address);
}

/**
 * Returns true if the process may connect to any IP address. On Deno, the
 * permissions of a process can allow connections to certain host names only.
 */
export function mayUseAddresses(): boolean {
  return isGranted("net");
}

/** Returns the options with which `node:net` and `node:tls` connect to a host. */
export function connectOptions(
  { host, port }: HostPort,
): HostPort & { readonly lookup?: LookupFunction } {
  const at = { host, port };
  return mayUseAddresses() ? { ...at, lookup: lookupShared } : at;
}

const lookupShared: LookupFunction = (name, { all, hints }, callback) => {
  names.find(name, hints).then(
    (addresses) => {
      const [first] = addresses;
      if (all) callback(null, addresses);
      else callback(null, first?.address ?? "", first?.family);
    },
    (error) => callback(error, ""),
  );
};
