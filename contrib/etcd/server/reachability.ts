/**
 * Finds out whether other hosts can reach the addresses of a member.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import {
  formatHostPort,
  type HostPort,
  isExposed,
  parseHostPort,
  usage,
} from "../internal.ts";
import type { ServeConfig } from "../config/config.ts";
import type { Credentials } from "./credentials.ts";

/** Returns the names that a port's clients may send in the `Host` header. */
export async function listHostNames(
  config: ServeConfig,
  port: HostPort,
): Promise<string[]> {
  // Other hosts use names that this one cannot know, such as a service's.
  const names = config["host-names"] ??
    (await isExposed(formatHostPort(port), lookup) ? ["*"] : []);
  const advertised = [config.advertise, config["etcd-advertise"]]
    .map((address = "") => parseHostPort(address));
  return [config.http, config.etcd, ...advertised]
    .flatMap((address) => address?.host ?? [])
    .concat(names);
}

/** Returns true if the server has no way to authenticate any client. */
export function isUnprotected(
  { clientCa, tokens }: Pick<Credentials, "clientCa" | "tokens">,
): boolean {
  return (tokens.admin ?? tokens.client ?? clientCa) === undefined;
}

/**
 * Returns the addresses at which other hosts can reach an unprotected server.
 */
export async function findOpenAddresses(
  credentials: Pick<Credentials, "clientCa" | "tokens">,
  addresses: readonly HostPort[],
): Promise<string[]> {
  if (!isUnprotected(credentials)) return [];
  const all = addresses.map(formatHostPort);
  const areOpen = await Promise.all(all.map((one) => isExposed(one, lookup)));
  return all.filter((_, at) => areOpen[at]);
}

/**
 * Refuses to listen on an address that other hosts can reach.
 *
 * @throws {ExitError} Code 2, if the address is not a loopback address.
 */
export async function refuseInsecure(address: string): Promise<void> {
  if (!await isExposed(address, lookup)) return;
  throw usage(
    `Cannot listen for other members at ${address}: anyone who can reach this address could change the data. Protect it with --secret-file, or with --tls-cert, --tls-key and --tls-ca. In a network that you trust, use --insecure`,
  );
}

/**
 * Returns true if this member listens on a loopback address while another
 * member is on another host. Some systems map their own host name to a
 * loopback address.
 */
export async function isUnreachable(
  { members }: Pick<ServeConfig, "members">,
  own: string,
): Promise<boolean> {
  if (!await isLoopback(own)) return false;
  const others = ("dns" in members ? [members.dns] : members)
    .map((member) => typeof member === "string" ? member : member.address)
    .filter((address) => address !== own);
  const areLocal = await Promise.all(others.map(isLoopback));
  return areLocal.includes(false);
}

async function isLoopback(address: string): Promise<boolean> {
  // A URL does not say where its member listens.
  return parseHostPort(address) !== undefined &&
    !await isExposed(address, lookup);
}
