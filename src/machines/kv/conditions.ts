/**
 * The conditions of writes and transactions, and the size of their results.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import { compareBytes, isSameBytes } from "../../util/bytes.ts";
import { isInstance } from "../../util/realm.ts";
import type { Content } from "./content.ts";
import { contains, toSortKey, toSortRange, utf8Length } from "./key_order.ts";
import {
  KV_LIMITS,
  type KvComparison,
  type KvCondition,
  type KvExpectation,
  type KvOperation,
  type KvRangeQuery,
  type KvSingleCommand,
  type KvTxn,
} from "./types.ts";

/** An operation that is not a transaction. */
export type KvStep = Exclude<KvOperation, KvTxn>;

/**
 * Approximate memory that an item of a range needs besides its key and value.
 * In the size limit of a batch, each key that a comparison visits also counts
 * as this many bytes. Must never change, see {@linkcode resultSizeBound}.
 */
const ITEM_BYTES = 64;
/**
 * Longest encoded result of an operation, without keys and values. Must never
 * change, see {@linkcode resultSizeBound}.
 */
const RESULT_BYTES = 128;
/**
 * Reading a key is linear in its length, so long keys count as several visits.
 */
const KEY_BYTES_PER_VISIT = 256;

/**
 * Returns true if the expectation holds for a key with revision `found`; 0
 * means that the key does not exist.
 */
export function holds(expect: KvExpectation, found: number): boolean {
  switch (expect.type) {
    case "any":
      return true;
    case "revision":
      return found === expect.revision;
    case "present":
      return found > 0;
    case "absent":
      return found === 0;
    case "oneOf":
      return expect.revisions.includes(found);
    case "noneOf":
      return !expect.revisions.includes(found);
    default:
      throw unknownType("expectation", expect satisfies never);
  }
}

/** Returns true if a condition of a transaction holds now. */
export function isTrue(condition: KvCondition, reading: Reading): boolean {
  if ("field" in condition) return holdsForAll(condition, reading);
  const { exists, key, revision, value } = condition;
  const stored = reading.content.store.get(toSortKey(key));
  if (revision !== undefined && revision !== (stored?.revision ?? 0)) {
    return false;
  }
  if (exists !== undefined && exists !== (stored !== undefined)) return false;
  return value === undefined ||
    stored !== undefined && isSameBytes(value, stored.value);
}

function holdsForAll(comparison: KvComparison, reading: Reading): boolean {
  const { field, is, than } = comparison;
  let isEmpty = true;
  for (
    const [key, stored] of reading.content.entries(toSortRange(comparison))
  ) {
    isEmpty = false;
    const isValue = isInstance(than, Uint8Array);
    const bytes = isValue ? Math.min(than.length, stored.length) : 0;
    reading.visit(key, bytes);
    reading.comparedBytes += bytes;
    // The transaction is refused, so the result does not matter.
    if (reading.isTooLarge) return false;
    if (!isOrdered(compare(stored[field], than), is)) return false;
  }
  if (!isEmpty) return true;
  return field !== "value" && isOrdered(compare(0, than), is);
}

/**
 * Measures how much a transaction reads. The size depends only on replicated
 * state, so all members refuse the same transactions. This calculation must
 * never change.
 */
export class Reading {
  readonly content: Content;
  /**
   * Bytes read. May be an overestimate if an operation reads a range that an
   * earlier one has changed.
   */
  bytes = 0;
  /** Number of visited keys and past changes. */
  visits = 0;
  /** Size of the compared values. Unlike other reads, they take time per byte. */
  comparedBytes = 0;

  readonly #maxBytes: number;

  constructor(content: Content, { maxResultBytes }: KvTxn) {
    this.content = content;
    this.#maxBytes = maxResultBytes ?? KV_LIMITS.maxTxnResultBytes;
  }

  /** True if the transaction must not run. */
  get isTooLarge(): boolean {
    return this.bytes > this.#maxBytes ||
      this.visits + this.comparedBytes / 1024 > KV_LIMITS.maxTxnVisits;
  }

  /** Accounts for one visited key and the bytes read from it. */
  visit(sortKey: string, bytes: number): void {
    this.visits += Math.ceil(sortKey.length / KEY_BYTES_PER_VISIT);
    this.bytes += bytes;
  }

  /** Accounts for the operations' reads, stopping at the limit. */
  add(steps: readonly KvStep[]): void {
    /** The sizes of the values that earlier operations wrote, by sort key. */
    const written = new Map<string, number>();
    const { store } = this.content;
    /** Upper bound on the number of keys changed by earlier operations. */
    let changes = 0;
    for (const step of steps) {
      if (this.isTooLarge) return;
      const sortKey = toSortKey(step.key);
      if (step.type === "get") {
        this.bytes += written.get(sortKey) ?? store.get(sortKey)?.length ?? 0;
      } else if (step.type === "range") {
        this.#addRange(step, written, changes);
      } else if (step.type === "deleteRange") {
        const { from, to } = toSortRange(step);
        changes += Math.max(0, store.rank(to) - store.rank(from));
      } else {
        changes += 1;
        if (step.type === "delete") written.set(sortKey, 0);
        else if (step.value) written.set(sortKey, step.value.length);
      }
    }
  }

  #addRange(
    query: KvRangeQuery,
    written: ReadonlyMap<string, number>,
    changes: number,
  ): void {
    const { keysOnly = false, limit = Infinity, revision } = query;
    const { store } = this.content;
    const range = toSortRange(query);
    // Once the transaction has written, reading even the latest revision is a
    // historical read.
    const isPast = revision !== undefined &&
      (revision !== store.revision || changes > 0);
    if (isPast) this.visits += store.changesAfter(revision).length + changes;
    let count = 0;
    for (const [key, { length }] of this.content.entries(range, revision)) {
      // A current read stops at its limit, but a historical one visits every
      // key.
      if (this.isTooLarge || count === limit && !isPast) break;
      const isFound = count < limit;
      const bytes = key.length + (keysOnly ? 0 : length) + ITEM_BYTES;
      this.visit(key, isFound ? bytes : 0);
      if (isFound) count += 1;
    }
    if (limit === 0 || isPast) return;
    // Nested transactions can have thousands of both writes and ranges.
    this.visits += written.size;
    for (const [sortKey, bytes] of written) {
      if (!contains(range, sortKey)) continue;
      this.visit(sortKey, sortKey.length + (keysOnly ? 0 : bytes) + ITEM_BYTES);
    }
  }
}

/** Returns a number that is negative, 0 or positive, like `left - right`. */
function compare(
  left: KvComparison["than"],
  right: KvComparison["than"],
): number {
  return typeof left === "object" && typeof right === "object"
    ? compareBytes(left, right)
    : Number(left > right) - Number(left < right);
}

function isOrdered(order: number, is: KvComparison["is"]): boolean {
  switch (is) {
    case "equal":
      return order === 0;
    case "notEqual":
      return order !== 0;
    case "greater":
      return order > 0;
    case "less":
      return order < 0;
    default:
      throw unknownType("comparison", { type: is satisfies never });
  }
}

/**
 * Returns an upper bound on the size of a command's result, in bytes. It also
 * bounds the work, because it charges for each condition and operation and for
 * the data that range comparisons read.
 *
 * This calculation must never change: it decides which commands of a batch are
 * applied, so members on different versions would diverge.
 */
export function resultSizeBound(
  command: KvSingleCommand,
  content: Content,
): number {
  const { leases } = content;
  switch (command.type) {
    case "txn":
      return txnSizeBound(command, content);
    case "revoke":
      return RESULT_BYTES + textBytes(leases.get(command.lease)?.keys ?? []);
    case "lock": {
      const [holder] = leases.lock(command.name)?.clients ?? [];
      return RESULT_BYTES + textBytes([holder?.owner ?? ""]);
    }
    default:
      return RESULT_BYTES;
  }
}

function txnSizeBound(txn: KvTxn, content: Content): number {
  const reading = new Reading(content, txn);
  const conditions = txn.if ?? [];
  for (const condition of conditions) {
    // Evaluated only to measure what it reads.
    if ("field" in condition) holdsForAll(condition, reading);
  }
  let bytes = RESULT_BYTES * (1 + conditions.length) +
    ITEM_BYTES * reading.visits;
  for (const branch of [txn.then ?? [], txn.else ?? []]) {
    const steps: KvStep[] = [];
    for (const step of branch) {
      if (step.type === "txn") {
        bytes += txnSizeBound(step, content);
        continue;
      }
      bytes += RESULT_BYTES + textBytes([step.key]);
      if (step.type === "deleteRange") {
        // The result contains all removed items.
        steps.push({ type: "range", key: step.key, end: step.end });
      } else steps.push(step);
    }
    reading.add(steps);
  }
  return bytes + reading.bytes;
}

/** Estimates the encoded size of the strings. */
function textBytes(texts: Iterable<string>): number {
  let bytes = 0;
  for (const text of texts) bytes += utf8Length(text) + 3;
  return bytes;
}

/** Returns the error for a command type from a newer release. */
export function unknownType(
  what: string,
  value: { readonly type: unknown },
): RaftError {
  return new RaftError(
    "unsupportedFormat",
    `Cannot apply a key-value command: unknown ${what} "${value.type}"`,
  );
}
