/**
 * Transactions of the key-value machine.
 *
 * @module
 */
import { isTrue, type KvStep, Reading, unknownType } from "./conditions.ts";
import { toItem } from "./answers.ts";
import type { Content } from "./content.ts";
import { fromSortKey, toSortKey, toSortRange } from "./key_order.ts";
import type {
  KvOperationResult,
  KvSingleResult,
  KvTxn,
  KvTxnResult,
} from "./types.ts";

/** The branch of a transaction that its conditions select. */
interface TxnBranch {
  readonly type: "branch";
  readonly succeeded: boolean;
  readonly steps: readonly (KvStep | TxnBranch)[];
}

/**
 * Executes a transaction. If it is refused, changes nothing and returns the
 * reason.
 */
export function runTxn(content: Content, txn: KvTxn): KvSingleResult {
  const reading = new Reading(content, txn);
  const branch = choose(reading, txn);
  const steps = flatten(branch);
  const writes = steps.filter(({ type }) =>
    type === "put" || type === "update"
  );
  const ranges = steps.filter((step) => step.type === "range");
  // If several operations fail, report the same one as etcd.
  const refusal = findRefusal(writes, (step) => checkWrite(content, step)) ??
    content.leaseRefusal(writes) ??
    findRefusal(ranges, (range) => content.unavailable(range));
  if (refusal !== undefined) return refusal;
  reading.add(steps);
  if (reading.isTooLarge) return { type: "tooLarge", bytes: reading.bytes };
  return run(content, branch);
}

/** Checks all conditions before the first operation. */
function choose(reading: Reading, txn: KvTxn): TxnBranch {
  const succeeded = (txn.if ?? []).every((one) => isTrue(one, reading));
  const operations = (succeeded ? txn.then : txn.else) ?? [];
  const steps = operations.map((operation) =>
    operation.type === "txn" ? choose(reading, operation) : operation
  );
  return { type: "branch", succeeded, steps };
}

function flatten({ steps }: TxnBranch, all: KvStep[] = []): KvStep[] {
  for (const step of steps) {
    if (step.type === "branch") flatten(step, all);
    else all.push(step);
  }
  return all;
}

/** Returns the first result that is not `undefined`. */
function findRefusal<S extends KvStep>(
  steps: readonly S[],
  check: (step: S) => KvSingleResult | undefined,
): KvSingleResult | undefined {
  for (const step of steps) {
    const found = check(step);
    if (found !== undefined) return found;
  }
  return undefined;
}

/** Returns why a write must be refused, considered in isolation. */
function checkWrite(
  content: Content,
  step: KvStep,
): KvSingleResult | undefined {
  const { key, type } = step;
  if (type === "update" && content.store.get(toSortKey(key)) === undefined) {
    return { type: "noSuchKey", key };
  }
  return content.isFull ? { type: "full" } : content.leaseRefusal([step]);
}

function run(content: Content, { steps, succeeded }: TxnBranch): KvTxnResult {
  const results = steps.map((step) =>
    step.type === "branch" ? run(content, step) : operate(content, step)
  );
  return { type: "txn", revision: content.store.latest, succeeded, results };
}

function operate(content: Content, step: KvStep): KvOperationResult {
  const { store } = content;
  const sortKey = toSortKey(step.key);
  switch (step.type) {
    case "put":
      content.write(sortKey, step.value, step.lease ?? 0);
      return { type: "put", revision: store.latest };
    case "update": {
      const before = store.get(sortKey);
      const value = step.value ?? before?.value ?? new Uint8Array();
      content.write(sortKey, value, step.lease ?? before?.lease ?? 0);
      return { type: "put", revision: store.latest };
    }
    case "delete":
      return { type: "delete", deleted: content.remove(sortKey) !== undefined };
    case "deleteRange": {
      const found = [...content.entries(toSortRange(step))];
      for (const [key] of found) content.remove(key);
      const removed = found.map(([key, stored]) =>
        toItem(fromSortKey(key), stored, content.sharesValues)
      );
      return { type: "deleteRange", revision: store.latest, removed };
    }
    case "get":
      return content.get(step);
    case "range":
      return content.range(step);
    default:
      throw unknownType("operation", step satisfies never);
  }
}
