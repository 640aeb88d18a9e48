/**
 * Serves the admin app for the option `admin` of `startMember`.
 *
 * @module
 */
import { copyOptions, text } from "../codec/options.ts";
import { lookup } from "node:dns/promises";
import {
  describeBadAddress,
  formatHostPort,
  parseHostPort,
} from "../codec/kinds/address.ts";
import { toHostHeader } from "../codec/kinds/host_name.ts";
import { messageOf, RaftError } from "../contracts/errors.ts";
import type { GroupHost } from "../host/raft_group.ts";
import { isExposed } from "../util/exposure.ts";
import { logOf } from "../util/log.ts";
import { formatCommandLine } from "../util/quote_words.ts";
import { createApp } from "./app.ts";
import { Connections } from "./http/listener/connections.ts";
import { startListener } from "./http/listener/listen.ts";
import {
  ADMIN_OPTIONS,
  type AdminOptions,
  parseAdminOptions,
} from "./options.ts";
import { createTokenFile, type TokenFile } from "./token_file.ts";

/** The option `admin` of `startMember`. */
export interface AdminServerOptions extends Omit<AdminOptions, "group"> {
  /**
   * The address of the HTTP server, as `host:port`. On a loopback address
   * without any option for access, the member generates a token at each start,
   * writes it to a file that only its account can read, and logs the path.
   */
  readonly listen: string;
}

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
  admin: AdminServerOptions,
  { directory, group }: {
    readonly directory?: string | undefined;
    readonly group: number;
  },
): (host: GroupHost) => Promise<() => Promise<void>> {
  const shape = { ...ADMIN_OPTIONS.shape, listen: text() };
  const { listen: given, ...options } = copyOptions(admin, shape);
  const settings = parseAdminOptions({ ...options, group });
  const where = parseHostPort(`${given}`.trim());
  if (where?.port === 0) {
    throw new RangeError(
      "Cannot start a member: admin.listen has port 0, expected a fixed port that clients can find",
    );
  }
  if (where === undefined) {
    throw new RangeError(
      `Cannot start a member: admin.listen ${describeBadAddress(`${given}`)}`,
    );
  }
  const [listen, name] = [formatHostPort(where), toHostHeader(where.host)];
  const { anonymous, hostNames, insecure, readToken, token } = settings;
  const isConfigured = insecure ||
    (token ?? readToken ?? anonymous) !== undefined;
  // The server has no TLS, so a generated token must not cross a network.
  const needsToken = !isConfigured && LOOPBACK.test(where.host);
  return async (host) => {
    // Clients may reach an exposed server by any name, such as that of a
    // service.
    const names = hostNames ?? (await isExposed(listen, lookup) ? ["*"] : []);
    const file = needsToken ? await generateToken(host, directory) : undefined;
    const app = createApp(
      host,
      { ...settings, token: token ?? file?.token, hostNames: [name, ...names] },
      { isStandalone: true },
    );
    const connections = new Connections({
      maxConnections: MAX_CONNECTIONS,
    });
    const server = await startListener(where, (request) => {
      if (host.status().draining) connections.drain();
      return app.fetch(request);
    }, connections).catch(async (cause) => {
      await file?.remove();
      const message = `Cannot serve the admin app at ${listen}: ${
        messageOf(cause)
      }`;
      throw new RaftError("listenFailed", message, { cause });
    });
    if (file !== undefined) {
      const flags = { endpoint: listen, "token-file": file.path };
      warnOfToken(
        host,
        `so it generated one in ${file.path}. Enter it at http://${listen}/ or run: ${
          formatCommandLine("members", [], flags)
        }`,
      );
    }
    return async () => {
      await file?.remove();
      await server.close(GRACE_MS);
    };
  };
}

/** Returns `undefined` on failure, because health checks need no token. */
function generateToken(
  host: GroupHost,
  directory: string | undefined,
): Promise<TokenFile | undefined> {
  return createTokenFile(directory).catch((error) => {
    const reason = messageOf(error);
    warnOfToken(
      host,
      `and cannot store a generated one, so it serves only health checks: ${reason}`,
    );
    return undefined;
  });
}

function warnOfToken(host: GroupHost, consequence: string): void {
  const log = logOf(host);
  const line = `${log.subject} has no \`admin.token\`, ${consequence}`;
  log.write("warn", "adminToken", line);
}
