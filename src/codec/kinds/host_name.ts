/**
 * The names under which clients reach a server.
 *
 * @module
 */
import * as z from "zod/mini";
import { ADDRESS } from "./address.ts";
import { commaList } from "./list.ts";

/** An IPv6 address, whose brackets and zone are optional. */
const IPV6 = /^\[?[\da-f]*:[\da-f]*:[\da-f:.]*(%[\w.-]+)?\]?$/i;

/**
 * Returns a name as browsers send it in the `Host` header: in lower case, and in
 * Punycode. Returns any other text unchanged.
 */
export function toHostHeader(name: string): string {
  return !/[\s/\\:?#@]/.test(name) && URL.parse(`http://${name}`)?.hostname ||
    name;
}

/** Host names, IP addresses or `*`, as {@linkcode toHostHeader} returns them. */
export const HOST_NAMES: z.ZodMiniType<string[], readonly string[]> = commaList(
  ADDRESS.check(
    z.overwrite(toHostHeader),
    z.refine(
      (name) => /^([\w.-]{1,255}|\*)$/.test(name) || IPV6.test(name),
      "an exact host name, without a scheme or a port",
    ),
  ),
);
