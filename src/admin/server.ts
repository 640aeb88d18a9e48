/**
 * Serves the admin app for the option `admin` of `startMember`.
 *
 * @module
 */
import { createServer } from "node:http";
import { getRequestListener } from "@hono/node-server";
import { messageOf, RaftError } from "../contracts/errors.ts";
import type { GroupHost } from "../host/raft_group.ts";
import { createApp } from "./app.ts";
import type { RemoteCheck } from "./guard.ts";
import { type AdminOptions, parseAdminOptions } from "./options.ts";

/** The option `admin` of `startMember`. */
export interface AdminServerOptions extends Omit<AdminOptions, "group"> {
  /**
   * The address of the HTTP server, as `host:port`. On a loopback address,
   * programs on the same computer may do everything even without a `token`.
   */
  readonly listen: string;
}

const LISTEN = /^(?:\[([\da-f:.]+)\]|([\w.-]+)):([1-9]\d{0,4})$/i;
const LOOPBACK = /^(127(\.\d+){3}|::1|\[::1\]|localhost)$/i;
/** Headers with which proxies describe their clients or themselves. */
const PROXY_HEADER = /^(via|forwarded|x-forwarded-.*|x-envoy-.*|.*-ip)$/;
/** How long an open dashboard or a running backup may delay shutdown. */
const GRACE_MS = 1_000;
/**
 * Clients must not exhaust the file descriptors that the log and peers need.
 */
const MAX_CONNECTIONS = 256;

/**
 * Checks the options before the member creates any file.
 *
 * @returns A function that starts the server, and returns one that closes it.
 * @throws {TypeError | RangeError} If an option is wrong.
 */
export function prepareServer(
  { listen, ...options }: AdminServerOptions,
  group: number,
): (host: GroupHost) => Promise<() => Promise<void>> {
  const settings = parseAdminOptions({ ...options, group });
  const [, ipv6, other, port] = LISTEN.exec(listen) ?? [];
  const name = ipv6 ?? other;
  if (name === undefined || Number(port) > 65_535) {
    throw new RangeError(
      `Cannot start a member: admin.listen is ${
        JSON.stringify(listen)
      }, expected host:port`,
    );
  }
  return async (host) => {
    const server = createServer();
    const findRemote: RemoteCheck = (request) => {
      const bound = server.address();
      return typeof bound === "object" && LOOPBACK.test(bound?.address ?? "")
        ? findProxy(request.header())
        : `other hosts can reach ${listen}`;
    };
    const app = createApp(host, settings, { findRemote });
    const respond = getRequestListener(app.fetch, {
      overrideGlobalObjects: false,
    });
    server.on("request", (request, response) => {
      // By default, nginx adds no proxy header, but HTTP/1.0 gives it away.
      if (request.httpVersion === "1.0") request.rawHeaders.push("via", "1.0");
      void respond(request, response);
    });
    server.maxConnections = MAX_CONNECTIONS;
    await new Promise<void>((resolve, reject) => {
      // An error after the start affects only one connection.
      server.on("error", (cause) => {
        const message = `Cannot serve the admin app at ${listen}: ${
          messageOf(cause)
        }`;
        reject(new RaftError("unreachable", message, { cause }));
      });
      server.listen(Number(port), name, resolve);
    });
    return async () => {
      const timer = setTimeout(() => server.closeAllConnections(), GRACE_MS);
      await new Promise((resolve) => server.close(resolve));
      clearTimeout(timer);
    };
  };
}

/** Detects a local proxy, which makes remote clients appear on loopback. */
function findProxy(headers: Record<string, string>): string | undefined {
  const name = headers.host?.replace(/:\d+$/, "") ?? "";
  const isDirect = LOOPBACK.test(name) &&
    !Object.keys(headers).some((header) => PROXY_HEADER.test(header));
  return isDirect ? undefined : "the request seems to come through a proxy";
}
