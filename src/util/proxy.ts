/**
 * Deals with the proxy in `HTTP_PROXY`, `HTTPS_PROXY` or `ALL_PROXY`. Deno and Bun
 * use it even for loopback addresses, and so does Node with `--use-env-proxy`.
 *
 * @module
 */
import { LocalError } from "./fetch_errors.ts";
import { getOrAdd } from "./maps.ts";

/** Unencrypted URLs of this machine, as the URL parser normalizes them. */
const PLAIN_LOOPBACK =
  /^(?:http|ws):\/\/(?:(?:[^/]*\.)?localhost\.?|127\.[\d.]+|0\.0\.0\.0|\[::(?:1|ffff:7f\w\w:\w+)?\])(?::\d+)?$/;

/** By origin. Each holds a pool of connections, and nobody would close it. */
const directClients = new Map<string, unknown>();

interface ProxyVariable {
  readonly name: string;
  /** True if Deno would use the variable, but the program may not read it. */
  readonly isHidden: boolean;
}

/**
 * Returns the options for `fetch` that keep an unencrypted request to a loopback
 * address away from the proxy, which could read its token.
 *
 * @throws {LocalError} On Node, which has no such option.
 */
export function bypassProxy(address: string | URL): object | undefined {
  const url = new URL(address);
  if (!PLAIN_LOOPBACK.test(url.origin) || !findProxy(url)) return undefined;
  if ("Bun" in globalThis) return { proxy: false };
  const deno = Reflect.get(globalThis, "Deno");
  if (deno === undefined) refuseProxy(url);
  // Deno cannot turn the proxy off, so name the target server as the proxy.
  // That works only for plain HTTP: it would also turn off TLS, and `ws` would
  // not find the path of a WebSocket.
  const { hostname, port } = url;
  const proxy = {
    transport: "tcp",
    hostname,
    port: Number(port || 80),
  } as const;
  const create = () => deno.createHttpClient({ proxy });
  return { client: getOrAdd(directClients, url.origin, create) };
}

/** @throws {LocalError} If a proxy would read a request to a loopback address. */
export function refuseProxy(url: URL): void {
  const proxy = PLAIN_LOOPBACK.test(url.origin) && findProxy(url);
  if (!proxy || proxy.isHidden) return;
  throw new LocalError(
    `Cannot send a request for ${url.host} through a proxy${
      advise(url, proxy)
    }`,
  );
}

/** Returns the end of an error message, if a proxy may have caused the error. */
export function proxyHint(address: string | URL): string {
  // The client of Durable Objects has names instead of URLs.
  if (!/^(?:http|ws)s?:\/\//i.test(`${address}`)) return "";
  const url = new URL(address);
  const isDirect = url.protocol === "http:" && PLAIN_LOOPBACK.test(url.origin);
  const proxy = !isDirect && findProxy(url);
  return proxy ? advise(url, proxy) : "";
}

function advise({ hostname }: URL, { isHidden, name }: ProxyVariable): string {
  const cause = isHidden ? `if ${name} is set,` : `${name} is set, so`;
  return `; ${cause} add ${hostname} to NO_PROXY to connect without that proxy`;
}

/** Returns `undefined` only if the runtime will definitely connect directly. */
function findProxy(
  { host, hostname, protocol }: URL,
): ProxyVariable | undefined {
  const deno = Reflect.get(globalThis, "Deno");
  const { env = {}, execArgv = [] } = Reflect.get(globalThis, "process") ?? {};
  const isNative = deno !== undefined || "Bun" in globalThis;
  const isUsed = isNative || env.NODE_USE_ENV_PROXY === "1" ||
    `${execArgv} ${env.NODE_OPTIONS}`.includes("--use-env-proxy");
  if (!isUsed) return undefined;
  // Deno prefers the uppercase name, and the others the lowercase one.
  const spell = (name: string) =>
    deno ? [name, name.toLowerCase()] : [name.toLowerCase(), name];
  const own = ["https:", "wss:"].includes(protocol)
    ? "HTTPS_PROXY"
    : "HTTP_PROXY";
  const names = (isNative ? [own, "ALL_PROXY"] : [own]).flatMap(spell);
  const lists = spell("NO_PROXY");
  const isHidden = deno &&
    [...names, ...lists].some((variable) =>
      deno.permissions.querySync({ name: "env", variable }).state !== "granted"
    );
  if (isHidden) return { name: own, isHidden };
  const name = names.find((name) => env[name]);
  const list: string = lists.map((name) => env[name])
    .find((list) => list !== undefined) ?? "";
  // On Deno, `*` does not match IP addresses.
  const isExempt = list === "*" && !(deno && /[\d\]]$/.test(hostname)) ||
    list.split(",").map((entry) => entry.trim()).some((entry) =>
      entry === hostname || !deno && entry === host ||
      isNative && entry === "127.0.0.0/8" && /^127\.[\d.]+$/.test(hostname) ||
      entry.startsWith(".") && hostname.endsWith(entry)
    );
  return name === undefined || isExempt ? undefined : { name, isHidden: false };
}
