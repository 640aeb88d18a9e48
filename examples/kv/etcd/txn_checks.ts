/**
 * Checks transactions before they are proposed.
 *
 * @module
 */
import {
  contains,
  type SortRange,
  toSortKey,
  toSortRange,
} from "@balsa/raft/internal";
import { KV_LIMITS, type KvOperation } from "@balsa/raft/machines/kv";
import { etcdError } from "./errors.ts";
import type { Message } from "./messages.ts";

/** Maximum number of operations, including those of inner transactions. */
const MAX_OPERATIONS = 2_048;

/** The sort keys that an operation can write, and the ranges it can remove. */
interface Writes {
  readonly puts: readonly string[];
  readonly deletes: readonly SortRange[];
}

/** @throws {EtcdError} Code 3, if a transaction has too many operations. */
export function checkSize(request: Message<"TxnRequest">): void {
  if (countOf(request, KV_LIMITS.maxTxnSteps) > MAX_OPERATIONS) {
    throw etcdError("tooManyOperations");
  }
}

/**
 * Returns the size of a transaction: the length of its longest list, plus the
 * sizes of its inner transactions. Throws if the longest lists of a transaction
 * and of all transactions around it have more than `most` items in total.
 */
function countOf(
  { compare, failure, success }: Message<"TxnRequest">,
  most: number,
): number {
  const length = Math.max(compare.length, success.length, failure.length);
  if (length > most) throw etcdError("tooManyOperations");
  let count = length;
  for (const { requestTxn } of [...success, ...failure]) {
    if (requestTxn !== undefined) count += countOf(requestTxn, most - length);
  }
  return count;
}

/**
 * Returns the writes of a branch.
 *
 * @throws {EtcdError} Code 3, if one operation writes a key that another one
 * writes or removes.
 */
export function checkWrites(operations: readonly KvOperation[] = []): Writes {
  const puts = new Set<string>();
  const deletes: SortRange[] = [];
  for (const operation of operations) {
    const writes = writesOf(operation);
    if (
      writes.puts.some((key) =>
        puts.has(key) || deletes.some((range) => contains(range, key))
      ) || writes.deletes.some((range) =>
        [...puts].some((key) =>
          contains(range, key)
        )
      )
    ) throw etcdError("duplicateKey");
    for (const key of writes.puts) puts.add(key);
    deletes.push(...writes.deletes);
  }
  return { puts: [...puts], deletes };
}

function writesOf(operation: KvOperation): Writes {
  switch (operation.type) {
    case "put":
    case "update":
      return { puts: [toSortKey(operation.key)], deletes: [] };
    case "delete":
    case "deleteRange":
      return { puts: [], deletes: [toSortRange(operation)] };
    case "txn": {
      // Only one of the branches runs, so both can write the same key.
      const branches = [operation.then, operation.else].map(checkWrites);
      return {
        puts: [...new Set(branches.flatMap(({ puts }) => puts))],
        deletes: branches.flatMap(({ deletes }) => deletes),
      };
    }
    default:
      return { puts: [], deletes: [] };
  }
}
