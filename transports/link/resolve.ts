/**
 * Finds the hosts behind a DNS name. Hosts know each other by stable advertised
 * addresses, so each IP address that DNS returns is dialled and asked for its
 * advertised address.
 *
 * @module
 */
import { formatHostPort } from "../../src/codec/kinds/address.ts";
import { isObject } from "../../src/util/is_object.ts";
import { messageOf, RaftError } from "../../src/contracts/errors.ts";
import { unlessAborted } from "../../src/util/aborts.ts";
import { checkPeerAddress, DialError, parseAddress } from "./channel.ts";
import { askAddress, type Dialler } from "./handshake.ts";
import { withDeadline } from "./timing.ts";

/**
 * Returns all current IP addresses of a host name.
 *
 * @internal
 */
export type FindIps = (host: string) => Promise<readonly string[]>;

/**
 * Timeout of a DNS lookup. The operating system tries up to three name servers,
 * moving on to the next after 5 s.
 */
const LOOKUP_MS = 12_000;
/**
 * Maximum number of IP addresses of a name. Larger sets are refused, because
 * hosts that sampled different subsets would disagree.
 */
const MAX_IPS = 128;
/** Number of failed IP addresses that an error message describes. */
const MAX_REASONS = 4;

/** Implements `Transport.resolve`. Rejects with the reason of `signal`. */
export async function resolveHosts(
  dialler: Dialler,
  name: string,
  { findIps, onLeftOut, signal }: {
    readonly findIps: FindIps;
    readonly onLeftOut: ((reasons: string) => void) | undefined;
    readonly signal: AbortSignal;
  },
): Promise<readonly string[]> {
  checkPeerAddress(name);
  const { host, port } = parseAddress(name);
  const unreachable = (why: string) =>
    new RaftError(
      "unreachable",
      `Cannot find the hosts behind ${name}: ${why}`,
    );
  const deadline = {
    clock: dialler.config.clock,
    ms: LOOKUP_MS,
    outer: signal,
  };
  const ips = new Set(
    await withDeadline(deadline, (limit) => unlessAborted(findIps(host), limit))
      .catch((error) => {
        signal.throwIfAborted();
        throw unreachable(describeLookup(error));
      }),
  );
  if (ips.size === 0 || ips.size > MAX_IPS) {
    throw unreachable(
      `the name has ${ips.size} IP addresses, expected 1 to ${MAX_IPS}`,
    );
  }
  const found = new Set<string>();
  const failures: string[] = [];
  await Promise.all([...ips].map(async (ip) => {
    const target = formatHostPort({ host: ip, port });
    try {
      found.add(await askAddress(dialler, target, signal));
    } catch (error) {
      failures.push(`${target}: ${describeFailure(error)}`);
    }
  }));
  signal.throwIfAborted();
  // Sort to keep the error message stable: callers report it whenever it
  // changes.
  const reasons = failures.sort().slice(0, MAX_REASONS);
  const rest = failures.length - reasons.length;
  if (rest > 0) reasons.push(`and ${rest} more`);
  if (found.size === 0) throw unreachable(reasons.join("; "));
  if (reasons.length > 0) onLeftOut?.(reasons.join("; "));
  return [...found].sort();
}

function describeLookup(error: unknown): string {
  return isObject(error) && error.code === "ENOTFOUND"
    ? "the name does not exist or has no IP address (NXDOMAIN)"
    : `the DNS lookup failed: ${describeFailure(error)}`;
}

function describeFailure(error: unknown): string {
  return error instanceof DialError && error.refused
    ? "connection refused"
    : messageOf(error);
}
