/**
 * Converts the keys and ranges of requests.
 *
 * @module
 */
import { keyFromBytes, KV_LIMITS, type KvRange } from "@balsa/raft/machines/kv";
import { EtcdError, etcdError, Status } from "./errors.ts";

/**
 * Returns the key that a request writes.
 *
 * @throws {EtcdError} `InvalidArgument` if the key is empty or too long.
 */
export function parseKey(bytes: Uint8Array): string {
  if (bytes.length === 0) throw etcdError("emptyKey");
  if (bytes.length <= KV_LIMITS.maxKeyBytes) return keyFromBytes(bytes);
  throw new EtcdError(
    Status.InvalidArgument,
    `key is too long: expected at most ${KV_LIMITS.maxKeyBytes} bytes`,
  );
}

/**
 * Converts the range of a request.
 *
 * @param end The `range_end` field. An empty one selects only `key`, and a
 *   single zero byte selects all keys from `key` on.
 */
export function parseRange(key: Uint8Array, end: Uint8Array): KvRange {
  if (key.length === 0) throw etcdError("emptyKey");
  if (end.length === 0) return { key: toBound(key) };
  const isOpen = end.length === 1 && end[0] === 0;
  return { key: toBound(key), end: isOpen ? null : toBound(end) };
}

/** Truncates a bound to the bytes that can affect a comparison with a key. */
function toBound(bytes: Uint8Array): string {
  return keyFromBytes(bytes.subarray(0, KV_LIMITS.maxKeyBytes + 1));
}
