/**
 * Adds the library internals that the server uses.
 *
 * @module
 */
export * from "./cli.ts";
export {
  type AccessTokens,
  checkAccess,
  hasAccess,
} from "../../../src/admin/access.ts";
export {
  type GroupChanges,
  groupNumber,
  refuseCreation,
} from "../../../src/admin/catalog_routes.ts";
export { parseAdminOptions } from "../../../src/admin/options.ts";
export {
  createApp,
  describeRoutes,
  refuseOtherMethods,
} from "../../../src/admin/app.ts";
export {
  refuseCrossOrigin,
  refuseUnknownHost,
} from "../../../src/admin/foreign_pages.ts";
export { reservedConnections } from "../../../src/admin/listener/connections.ts";
export {
  type FetchHandler,
  type HttpServer,
  type ListenerOptions,
  type RequestEnv,
  startListener,
  type UpgradeHandler,
} from "../../../src/admin/listener/listen.ts";
export { GROUP_PARAMETER } from "../../../src/admin/member_routes.ts";
export {
  json,
  refuseInvalid,
  respondToError,
  returns,
  streams,
} from "../../../src/admin/middleware.ts";
export {
  describeFailure,
  errorCode,
  noSuchGroup,
  NOT_CACHED,
  otherMethod,
  requireQuorum,
  SAFE_METHODS,
  unavailable,
} from "../../../src/admin/problem.ts";
export {
  normalizeCertificates,
  parseLines,
  parsePair,
  parseTokens,
} from "../../../src/cli/credential_files.ts";
export {
  ReloadedFiles,
  type ReloadedFilesOptions,
} from "../../../src/cli/reloaded_files.ts";
export { hashBytes, hashText } from "../../../src/codec/hash.ts";
export {
  contains,
  reservedKey,
  type SortRange,
  toSortRange,
} from "../../../src/machines/kv/key_order.ts";
export { joinBytes } from "../../../src/util/bytes.ts";
export { isExposed } from "../../../src/util/exposure.ts";
export { scheduler } from "../../../src/util/scheduler.ts";
export { Throttle } from "../../../src/util/throttle.ts";
export { ByteBuffer } from "../../../transports/http/http2/byte_buffer.ts";
export {
  type CallHandler,
  type Http2Call,
  Http2Connection,
} from "../../../transports/http/http2/connection.ts";
export { ERROR } from "../../../transports/http/http2/frames.ts";
export { HeldData } from "../../../transports/http/http2/held_data.ts";
export {
  encodeHeaders,
  type Headers,
} from "../../../transports/http/http2/hpack.ts";
export {
  includesAll,
  parseCertificates,
  trustOptions,
} from "../../../transports/node/certificates.ts";
export { httpsOptions } from "../../../transports/node/connect_tls.ts";
export { PeerTrust } from "../../../transports/node/peer_trust.ts";
