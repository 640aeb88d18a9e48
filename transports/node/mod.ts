/**
 * The parts of the transports that the ports of the key-value server need too.
 * They are not in `@balsa/raft/internal`, because they load `node:crypto`. They
 * may change in any release.
 *
 * @example
 * ```ts
 * import { createServer } from "node:net";
 * import { listenOn } from "@balsa/raft/internal/node";
 *
 * await using server = createServer();
 * await listenOn(server, { host: "127.0.0.1", port: 0 });
 * ```
 *
 * @ignore
 * @module
 */
export {
  includesAll,
  parseCertificates,
  trustOptions,
} from "./certificates.ts";
export { allowKeepAlive } from "./deno_bugs.ts";
export { PeerTrust } from "./peer_trust.ts";
export { listenOn } from "./sockets.ts";
