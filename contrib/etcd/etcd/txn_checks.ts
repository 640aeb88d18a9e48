/**
 * Checks transactions before they are proposed.
 *
 * @module
 */
import { KV_LIMITS } from "@balsa/raft/machines/kv";
import {
  contains,
  type SortRange,
  toSortKey,
  toSortRange,
} from "../internal.ts";
import { etcdError } from "./errors.ts";
import { parseKey, parseRange } from "./keys.ts";
import type { Message } from "./messages.ts";

/** Maximum number of operations, including those of inner transactions. */
const MAX_OPERATIONS = 2_048;

/** The sort keys that an operation can write, and the ranges it can remove. */
interface Writes {
  readonly puts: readonly string[];
  readonly deletes: readonly SortRange[];
}

/**
 * @throws {EtcdError} `InvalidArgument` if a transaction has too many
 *   operations.
 */
export function checkSize(request: Message<"TxnRequest">): void {
  if (countOperations(request, KV_LIMITS.maxTxnSteps) > MAX_OPERATIONS) {
    throw etcdError("tooManyOperations");
  }
}

/**
 * Counts a transaction as the length of its longest list, plus its nested
 * transactions. Throws if these lengths exceed `most` along any nesting path.
 */
function countOperations(
  { compare, failure, success }: Message<"TxnRequest">,
  most: number,
): number {
  const length = Math.max(compare.length, success.length, failure.length);
  if (length > most) throw etcdError("tooManyOperations");
  let count = length;
  for (const { requestTxn } of [...success, ...failure]) {
    if (requestTxn !== undefined) {
      count += countOperations(requestTxn, most - length);
    }
  }
  return count;
}

/**
 * Returns the writes of a branch, and checks them for conflicts. Like etcd, it
 * overlooks open-ended deletions, and nested deletions of a key that an earlier
 * nested transaction wrote. Such operations run in order.
 *
 * @throws {EtcdError} `InvalidArgument` if one operation writes a key that
 *   another one writes or removes.
 */
export function checkWrites(requests: readonly Message<"RequestOp">[]): Writes {
  const puts = new Set<string>();
  const deletes = requests.flatMap(({ requestDeleteRange: removal }) => {
    const range = removal && parseRange(removal.key, removal.rangeEnd);
    return range === undefined || range.end === null
      ? []
      : [toSortRange(range)];
  });
  const add = (key: string) => {
    if (puts.has(key) || deletes.some((range) => contains(range, key))) {
      throw etcdError("duplicateKey");
    }
    puts.add(key);
  };
  for (const { requestTxn: inner } of requests) {
    if (inner === undefined) continue;
    const branches = [inner.success, inner.failure].map(checkWrites);
    // Only one of the branches runs, so both can write the same key.
    new Set(branches.flatMap(({ puts }) => puts)).forEach(add);
    deletes.push(...branches.flatMap(({ deletes }) => deletes));
  }
  for (const { requestPut: put } of requests) {
    if (put !== undefined) add(toSortKey(parseKey(put.key)));
  }
  return { puts: [...puts], deletes };
}
