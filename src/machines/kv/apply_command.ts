/**
 * Applies the commands of the key-value machine to its content.
 *
 * @module
 */
import { holds, resultSizeBound, unknownType } from "./conditions.ts";
import type { Content } from "./content.ts";
import { fromSortKey, lockKey, reservedKey, toSortKey } from "./key_order.ts";
import { holdsLock, type Lock, type LockClient } from "./leases.ts";
import { runTxn } from "./txn.ts";
import {
  KV_LIMITS,
  type KvBatch,
  type KvCommand,
  type KvExpectation,
  type KvLock,
  type KvPut,
  type KvResult,
  type KvRevoke,
  type KvSingleCommand,
  type KvSingleResult,
} from "./types.ts";

/**
 * Commands that a full store rejects. Transactions are checked per write
 * instead.
 */
const ADDING: ReadonlySet<string> = new Set(["put", "grant", "lock"]);

/**
 * A dummy key, written to consume revision 1. Skipping that revision would make
 * it appear compacted.
 */
const FIRST_KEY = toSortKey(reservedKey("first"));

const encoder = new TextEncoder();

/** Each command that changes keys gets its own revision, also within a batch. */
export function applyCommand(content: Content, command: KvCommand): KvResult {
  return command.type === "batch"
    ? runBatch(content, command)
    : run(content, command);
}

/** Runs commands until their combined results might exceed the limit. */
function runBatch(content: Content, { commands }: KvBatch): KvResult {
  const results: KvSingleResult[] = [];
  let bytes = 0;
  for (const command of commands) {
    bytes += resultSizeBound(command, content);
    if (bytes > KV_LIMITS.maxBatchResultBytes && commands.length > 1) break;
    results.push(run(content, command));
  }
  return { type: "batch", results };
}

function run(content: Content, command: KvSingleCommand): KvSingleResult {
  const result = execute(content, command);
  content.store.commit();
  content.store.trim();
  return result;
}

function execute(content: Content, command: KvSingleCommand): KvSingleResult {
  const { leases, store } = content;
  if (content.isFull && ADDING.has(command.type)) return { type: "full" };
  switch (command.type) {
    case "put":
      return put(content, command);
    case "delete": {
      const { expect, key } = command;
      const sortKey = toSortKey(key);
      const conflict = findConflict(content, sortKey, expect);
      if (conflict !== undefined) return conflict;
      const deleted = content.remove(sortKey) !== undefined;
      return { type: "delete", revision: store.latest, deleted };
    }
    case "txn":
      return runTxn(content, command);
    case "grant": {
      const { lease, ttlMs } = command;
      if (lease !== undefined && leases.get(lease) !== undefined) {
        return { type: "leaseExists", lease };
      }
      const { id } = lease === undefined
        ? leases.grant(ttlMs)
        : leases.restore(lease, ttlMs, 0);
      return { type: "lease", lease: id, ttlMs };
    }
    case "renew": {
      const { lease } = command;
      const found = leases.get(lease);
      if (found === undefined) return { type: "noSuchLease", lease };
      leases.renew(found);
      return { type: "lease", lease, ttlMs: found.ttlMs };
    }
    case "revoke":
      return revoke(content, command);
    case "lock":
      return acquire(content, command);
    case "compact":
      store.compact(Math.min(command.revision, store.revision));
      return { type: "compact", oldest: store.oldest };
    case "identify":
      if (store.revision === 0) {
        content.write(FIRST_KEY, new Uint8Array(), 0);
      }
      return { type: "identify", id: content.id ||= command.id };
    case "setFull":
      content.isFull = command.isFull;
      return { type: "setFull" };
    case "setHistory":
      store.limits = { changes: command.changes, bytes: command.bytes };
      return { type: "setHistory" };
    default:
      throw unknownType("command", command satisfies never);
  }
}

function put(
  content: Content,
  { expect, key, lease = 0, value }: KvPut,
): KvSingleResult {
  const refusal = lease === 0
    ? undefined
    : content.leaseRefusal([{ key, lease }]);
  if (refusal !== undefined) return refusal;
  const sortKey = toSortKey(key);
  const conflict = findConflict(content, sortKey, expect);
  if (conflict !== undefined) return conflict;
  content.write(sortKey, value, lease);
  return { type: "put", revision: content.store.latest };
}

function revoke(
  content: Content,
  { lease, renewals, waiting = false }: KvRevoke,
): KvSingleResult {
  const found = content.leases.get(lease);
  if (found === undefined) return { type: "noSuchLease", lease };
  const wasRenewed = renewals !== undefined && renewals !== found.renewals;
  const isQueued = found.lock !== undefined && !holdsLock(found);
  if (wasRenewed || waiting && !isQueued) {
    return { type: "noSuchLease", lease };
  }
  const lock = content.leases.dequeue(found);
  const nextHolder = lock?.clients[0];
  const ofLock = lock === undefined ? "" : lockSortKey(lock);
  const deleted: string[] = [];
  // Emptying the array first spares shifting it for each key.
  for (const sortKey of found.keys.splice(0)) {
    if (sortKey !== ofLock) deleted.push(fromSortKey(sortKey));
    // The next holder overwrites the key of the lock below.
    else if (nextHolder !== undefined) continue;
    content.remove(sortKey);
  }
  content.leases.remove(found);
  content.waiters.wake(lease);
  if (lock !== undefined && nextHolder !== undefined) {
    content.leases.restart(nextHolder.lease);
    grantLock(content, lock, nextHolder);
  }
  return { type: "revoke", revision: content.store.latest, deleted };
}

function acquire(
  content: Content,
  { name, owner, ttlMs, wait = false }: KvLock,
): KvSingleResult {
  const [holder] = content.leases.lock(name)?.clients ?? [];
  if (holder !== undefined && !wait) {
    return { type: "locked", owner: holder.owner };
  }
  const lease = content.leases.grant(ttlMs);
  const lock = content.leases.enqueue(name, owner, lease);
  const token = holder ? null : grantLock(content, lock, { lease, owner });
  return { type: "lock", lease: Number(lease.id), token };
}

/** Grants a lock to the head of its queue, and returns the new token. */
function grantLock(
  content: Content,
  lock: Lock,
  { lease, owner }: LockClient,
): number {
  content.write(lockSortKey(lock), encoder.encode(owner), lease.id);
  lock.token = content.store.latest;
  content.waiters.wake(lease.id);
  return lock.token;
}

/** Returns a `conflict` result if the expectation fails. */
function findConflict(
  content: Content,
  sortKey: string,
  expect: KvExpectation | undefined,
): KvSingleResult | undefined {
  if (expect === undefined || expect.type === "any") return undefined;
  const found = content.store.get(sortKey)?.revision ?? 0;
  return holds(expect, found)
    ? undefined
    : { type: "conflict", revision: found };
}

function lockSortKey({ name }: Lock): string {
  return toSortKey(lockKey(name));
}
