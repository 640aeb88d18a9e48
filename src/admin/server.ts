/**
 * Serves the admin app for the option `admin` of `startMember`.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { messageOf, RaftError } from "../contracts/errors.ts";
import type { GroupHost } from "../host/raft_group.ts";
import { isExposed } from "../util/exposure.ts";
import { logOf } from "../util/log.ts";
import { createApp } from "./app.ts";
import { Connections } from "./listener/connections.ts";
import { startListener } from "./listener/listen.ts";
import { type AdminOptions, parseAdminOptions } from "./options.ts";

/** The option `admin` of `startMember`. */
export interface AdminServerOptions extends Omit<AdminOptions, "group"> {
  /**
   * The address of the HTTP server, as `host:port`. On a loopback address
   * without any option for access, the member generates a token and logs a link
   * to the dashboard that contains it.
   */
  readonly listen: string;
}

const LISTEN = /^(?:\[([\da-f:.]+)\]|([\w.-]+)):([1-9]\d{0,4})$/i;
const LOOPBACK = /^(127(\.\d+){3}|::1|localhost)$/i;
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
  const { anonymous, hostNames, insecure, readToken, token } = settings;
  const isConfigured = insecure ||
    (token ?? readToken ?? anonymous) !== undefined;
  // Logs are often sent elsewhere, so a logged token must work only on this
  // host.
  const linkToken = !isConfigured && LOOPBACK.test(name)
    ? crypto.randomUUID()
    : undefined;
  return async (host) => {
    // Clients may reach an exposed server by any name, such as that of a
    // service.
    const names = hostNames ?? (await isExposed(listen, lookup) ? ["*"] : []);
    const app = createApp(host, {
      ...settings,
      hostNames: [name, ...names],
    }, { isStandalone: true, linkToken });
    const where = { host: name, port: Number(port) };
    const connections = new Connections({
      maxConnections: MAX_CONNECTIONS,
    });
    const server = await startListener(where, (request) => {
      if (host.status().draining) connections.drain();
      return app.fetch(request);
    }, connections).catch((cause) => {
      const message = `Cannot serve the admin app at ${listen}: ${
        messageOf(cause)
      }`;
      throw new RaftError("listenFailed", message, { cause });
    });
    if (linkToken !== undefined) logLink(host, listen, linkToken);
    return () => server.close(GRACE_MS);
  };
}

/** Browsers do not send the fragment, so it stays out of access logs. */
function logLink(host: GroupHost, listen: string, token: string): void {
  const log = logOf(host);
  const line =
    `${log.subject} has no \`admin.token\`, so it generated one. Open http://${listen}/#token=${token} or run: BALSA_TOKEN=${token} balsa members --endpoint ${listen}`;
  log.write("warn", "adminToken", line);
}
