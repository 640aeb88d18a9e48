/**
 * Finds out whether other hosts can reach an address.
 *
 * @module
 */

/**
 * Returns false only if the port is known to be on a loopback address.
 *
 * @param address Address to listen on, as `host:port`.
 * @param lookup The function of `node:dns/promises`.
 */
export async function isExposed(
  address: string,
  lookup: (
    host: string,
    options: { readonly all: true },
  ) => Promise<readonly { readonly address: string }[]>,
): Promise<boolean> {
  const host = address.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
  if (host === "localhost") return false;
  try {
    const found = await lookup(host, { all: true });
    return found.length === 0 ||
      found.some(({ address: ip }) => ip !== "::1" && !ip.startsWith("127."));
  } catch {
    // The listener does its own lookup, which may succeed.
    return true;
  }
}
