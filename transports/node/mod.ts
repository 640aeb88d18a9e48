/**
 * The parts of the transports that the ports of the key-value server need too.
 * They are not in `@balsa/raft/internal`, because they load `node:crypto`. They
 * may change in any release.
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
