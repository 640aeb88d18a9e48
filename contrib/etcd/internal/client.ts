/**
 * The library internals that the client uses. It runs in browsers, so nothing
 * here may load Hono or a `node:` module.
 *
 * @module
 */
export {
  decodeCbor,
  decodeStrictCbor,
  encodeCbor,
  encodeCborBriefly,
} from "../../../src/codec/cbor.ts";
export { scanCbor } from "../../../src/codec/cbor_scan.ts";
export { TooLargeError } from "../../../src/codec/value_size.ts";
export { object } from "../../../src/codec/compiled_object.ts";
export {
  abortSignal,
  callback,
  type CallShape,
  checkOptions,
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../../../src/codec/options.ts";
export { parseWith } from "../../../src/codec/parse.ts";
export { Slab } from "../../../src/codec/slab.ts";
export { messageOf } from "../../../src/contracts/errors.ts";
export { LoadShedder } from "../../../src/host/calls/load_shedder.ts";
export { toSortKey } from "../../../src/machines/kv/key_order.ts";
export {
  parseKvCommand,
  parseKvQuery,
} from "../../../src/machines/kv/schema.ts";
export {
  KeptLease,
  type LockGroup,
} from "../../../src/machines/kv/with_lock.ts";
export {
  addOnAbort,
  interruptible,
  type JoinedSignal,
  joinSignals,
  removeOnAbort,
  unlessAborted,
} from "../../../src/util/aborts.ts";
export { uniqueWords } from "../../../src/util/random.ts";
export { checkHeaderValue, redactUrls } from "../../../src/util/redact.ts";
export { noop } from "../../../src/util/tasks.ts";
export { brandClass } from "../../../src/util/brand.ts";
export { sleep } from "../../../src/util/timers.ts";
