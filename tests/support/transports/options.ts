/**
 * Combines the options of network transports.
 *
 * @module
 */
import type { LinkOptions } from "../../../transports/link/options.ts";

/** Like spreading both, but also merges their `tuning`. */
export function mergeOptions<Options extends LinkOptions>(
  defaults: LinkOptions,
  options: Options,
): Options {
  const tuning = { ...defaults.tuning, ...options.tuning };
  return { ...defaults, ...options, tuning };
}
