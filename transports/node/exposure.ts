/**
 * Restricts transports without credentials to one account of one computer.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { isExposed } from "../../src/util/exposure.ts";
import {
  type LinkConfig,
  type LinkOptions,
  resolveLinkOptions,
} from "../link/options.ts";
import { withAccountSecret } from "./account_secret.ts";
import type { TlsOptions } from "./tls.ts";

/** The option that allows a transport without authentication. */
export interface ExposureOptions {
  /**
   * Accepts other accounts and servers without `secret` and `tls`. Anyone who
   * can connect can then change the data, so use it only in a network that you
   * trust. Without this option, `start` throws a `RangeError` unless the
   * transport listens on a loopback address. With `tls`, it accepts every
   * certificate from `ca` without `memberNames`.
   *
   * @default {false}
   */
  readonly insecure?: boolean | undefined;
}

type PortOptions = ExposureOptions & LinkOptions & TlsOptions;

/** Returns true if a transport must be restricted to loopback connections. */
export function isLocalOnly({ insecure, secret, tls }: PortOptions): boolean {
  return secret === undefined && tls === undefined && insecure !== true;
}

/** Like `resolveLinkOptions`, but defaults to the secret of the account. */
export function resolveLocalOptions(options: PortOptions): LinkConfig {
  const config = resolveLinkOptions(options);
  return isLocalOnly(options) ? withAccountSecret(config) : config;
}

/**
 * Checks the address of a transport without `secret` and `tls`. The
 * transports of this library do this when they start.
 *
 * @param address Address to listen on, as `host:port`.
 * @throws {RangeError} If other servers can reach the address.
 */
export async function refuseExposed(address: string): Promise<void> {
  if (!await isExposed(address, lookup)) return;
  throw new RangeError(
    `Cannot listen for other members at ${address}: anyone who can reach this address could change the data. Protect it with \`secret\` or \`tls\`, or set \`insecure\` in a network that you trust (startMember takes the last two in \`tcp\`)`,
  );
}
