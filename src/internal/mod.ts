/**
 * Helpers that Balsa shares with the package `@balsa/kv`. They are not part of
 * the public API, and any release may change them.
 *
 * The client of `@balsa/kv` runs in browsers, so nothing here may load a `node:`
 * module.
 *
 * @example
 * ```ts
 * import { decodeCbor, encodeCbor } from "@balsa/raft/internal";
 * import { assertEquals } from "@std/assert";
 *
 * assertEquals(decodeCbor(encodeCbor(["a", 1])), ["a", 1]);
 * ```
 *
 * @ignore
 * @module
 */
export { type AccessTokens, checkAccess } from "../admin/access.ts";
export { refuseForeignPage } from "../admin/foreign_pages.ts";
export {
  codeOf,
  describeFailure,
  noSuchGroup,
  NOT_CACHED,
  otherMethod,
  Problem,
  requireQuorum,
  SAFE_METHODS,
  unavailable,
} from "../admin/problem.ts";
export {
  decodeCbor,
  decodeStrictCbor,
  encodeCbor,
  encodeCborBriefly,
} from "../codec/cbor.ts";
export { object } from "../codec/compiled_object.ts";
export { hashBytes, hashText } from "../codec/hash.ts";
export { scanCbor } from "../codec/cbor_scan.ts";
export { joinBytes } from "../util/bytes.ts";
export {
  callback,
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";
export { parseWith } from "../codec/parse.ts";
export { Slab } from "../codec/slab.ts";
export { messageOf } from "../contracts/errors.ts";
export {
  contains,
  reservedKey,
  type SortRange,
  toSortKey,
  toSortRange,
} from "../machines/kv/key_order.ts";
export type { KvWatcher } from "../machines/kv/queries.ts";
export { parseKvCommand, parseKvQuery } from "../machines/kv/schema.ts";
export { KeptLease, type LockGroup } from "../machines/kv/with_lock.ts";
export {
  addOnAbort,
  interruptible,
  type JoinedSignal,
  joinSignals,
  removeOnAbort,
  unlessAborted,
} from "../util/aborts.ts";
export { isExposed } from "../util/exposure.ts";
export { escapeControls } from "../util/log.ts";
export {
  checkOptions,
  describeFound,
  type OptionTable,
} from "../util/option_checks.ts";
export { prepareProcess } from "../util/prepare_process.ts";
export { uniqueWords } from "../util/random.ts";
export { onStopRequest, onStopSignal } from "../util/signals.ts";
export { noop } from "../util/tasks.ts";
export { Throttle } from "../util/throttle.ts";
export { sleep } from "../util/timers.ts";
export { ByteBuffer } from "../../transports/http/http2/byte_buffer.ts";
export {
  type CallHandler,
  type Http2Call,
  Http2Connection,
} from "../../transports/http/http2/connection.ts";
export { ERROR } from "../../transports/http/http2/frames.ts";
export { HeldData } from "../../transports/http/http2/held_data.ts";
export {
  encodeHeaders,
  type Headers,
} from "../../transports/http/http2/hpack.ts";
export { isWebSocketUrl } from "../util/websocket_url.ts";
