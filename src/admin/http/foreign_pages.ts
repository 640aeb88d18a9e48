/**
 * Prevents cross-site request forgery (CSRF) by refusing cross-origin requests.
 *
 * With DNS rebinding, an attacker points their own host name at this server, so
 * the browser treats their page as same-origin. The `Host` header still reveals
 * the attacker's name.
 *
 * @module
 */
import * as z from "zod/mini";
import { HOST_NAMES } from "../../codec/kinds/host_name.ts";
import { parseOptions } from "../../codec/options.ts";
import { describeFailure, HttpError, SAFE_METHODS } from "../http_error.ts";

/** Returns a header of a request. The name is in lower case. */
export type HeaderReader = (name: string) => string | undefined;

/** Matches IP addresses and `localhost` names. */
const ADDRESS = /^(\[[\da-f:.]+\]|\d+(\.\d+){3}|(.+\.)?localhost)$/;
const JSON_TYPE = /^application\/json *(;[^,]*)?$/i;

/**
 * Creates Hono middleware that stops other websites from calling your
 * unauthenticated routes through a visitor's browser.
 *
 * It responds with 403 and the code `foreignPage` to cross-origin writes
 * (CSRF), and to any request with an unknown name in its `Host` header (DNS
 * rebinding). This is not authentication: clients such as curl still get
 * through.
 *
 * See `docs/deployment/admin.md`.
 *
 * @param hostNames The names under which clients reach this server, without
 * ports. IP addresses and `localhost` are always allowed, and `"*"` allows
 * every name.
 * @throws {TypeError | RangeError} If an item is not a host name.
 *
 * @example Refuse a write from another site
 * ```ts
 * import { refuseForeignPages } from "@balsa/raft/admin";
 * import { Hono } from "hono";
 *
 * const app = new Hono();
 * app.use(refuseForeignPages(["shop.internal"]));
 * app.post("/orders", (c) => c.text("Ordered"));
 *
 * const headers = { origin: "https://evil.example" };
 * const response = await app.request("/orders", { method: "POST", headers });
 * console.log(response.status); // 403
 * ```
 */
export function refuseForeignPages(hostNames: readonly string[] = []): (
  context: {
    req: { method: string; header(name: string): string | undefined };
  },
  next: () => Promise<void>,
) => Promise<Response | void> {
  const { hostNames: names } = parseOptions(
    "Cannot refuse foreign pages",
    z.object({ hostNames: HOST_NAMES }),
    { hostNames },
  );
  return ({ req }, next) => {
    const header = (name: string) => req.header(name);
    try {
      refuseUnknownHost(header, names);
      if (!SAFE_METHODS.has(req.method)) refuseCrossOrigin(header);
    } catch (error) {
      const { body, status } = describeFailure(error, req.method);
      return Promise.resolve(Response.json(body, { status }));
    }
    return next();
  };
}

/**
 * Refuses cross-origin requests, which browsers reveal in `Origin` or
 * `Sec-Fetch-Site`. Other clients send neither header. Over plain HTTP,
 * browsers also omit both from some reads, see {@linkcode refuseUnknownHost}.
 *
 * @param hasToken True if the request has a valid bearer token.
 * @throws {HttpError} 403.
 */
export function refuseCrossOrigin(
  header: HeaderReader,
  hasToken = false,
): void {
  const origin = header("origin");
  const site = header("sec-fetch-site");
  if (origin === undefined && site === undefined) return;
  // Over plain HTTP there is only `Origin`, which cannot be compared with a
  // `Host` that a proxy has rewritten. A token alone is no substitute, because a
  // proxy may add it for a cookie. But other sites cannot send JSON without a
  // CORS preflight. After DNS rebinding they can, but have no token or cookie.
  const isVouchedFor = hasToken && JSON_TYPE.test(header("content-type") ?? "");
  const isOwn = site === undefined
    ? isVouchedFor ||
      origin?.toLowerCase().replace(/^https?:\/\//, "") === readHost(header)
    : site === "same-origin" || site === "none";
  if (isOwn) return;
  throw new HttpError(
    403,
    "foreignPage",
    "Cannot accept a request from this web page: the page is from another server",
  );
}

/**
 * Refuses a request whose `Host` header has an unknown name. After DNS
 * rebinding, a browser's reads look like any other client's, so this check
 * applies to all clients. It is unnecessary where a token is required, because
 * a foreign page has none.
 *
 * @param names A result of {@linkcode HOST_NAMES}. `"*"` allows every name.
 * @throws {HttpError} 403.
 */
export function refuseUnknownHost(
  header: HeaderReader,
  names: readonly string[],
): void {
  const host = readHost(header);
  const name = host.replace(/:\d+$/, "");
  // Browsers always send `Host`, so a request without it is not from a web
  // page.
  if (host === "" || ADDRESS.test(name) || names.includes("*")) return;
  if (names.includes(name)) return;
  throw new HttpError(
    403,
    "foreignPage",
    `Cannot accept the request: its Host header is "${host}", expected an IP address, localhost or a name in the option hostNames`,
  );
}

function readHost(header: HeaderReader): string {
  return header("host")?.toLowerCase() ?? "";
}
