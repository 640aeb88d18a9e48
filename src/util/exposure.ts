/**
 * Finds out whether other hosts can reach an address.
 *
 * @module
 */

/**
 * Returns true if other hosts can reach this port.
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
    return found.some(({ address: ip }) =>
      ip !== "::1" && !ip.startsWith("127.")
    );
  } catch (error) {
    // If the name does not resolve, listening will fail anyway. But Deno may
    // deny the lookup and still allow the listener, so treat that case as
    // exposed.
    return error instanceof Error && "code" in error && error.code === "EPERM";
  }
}
