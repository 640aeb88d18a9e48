/**
 * Writes changes of any size atomically, even if they span several commits.
 *
 * Rows that nothing refers to yet are committed first, followed by the rows
 * that make the change visible. If the latter do not fit in one commit, they go
 * through a redo journal, which takes effect when a marker row is written. The
 * journal's operations are idempotent, so recovery can safely replay it.
 *
 * @module
 */
import { crc32 } from "../../src/codec/checksum.ts";
import { joinBytes, viewOf } from "../../src/util/bytes.ts";
import { JOURNAL_RANGE, journalKey, MARKER_KEY } from "./keys.ts";
import type { KvGuard, OrderedKv, RowOperation } from "./ordered_kv.ts";
import { ROW_OVERHEAD_BYTES, type RowCodec } from "./rows.ts";

/** Rows to write atomically. */
export interface AtomicChange {
  /** Rows to write first, but only if the change needs several commits. */
  readonly prelude: RowOperation[];
  /** Rows that stay invisible until the rows of `switch` are written. */
  readonly ahead: RowOperation[];
  /** Rows to write last. They make the change visible. */
  readonly switch: RowOperation[];
}

/** Where changes are written. */
export interface JournalTarget {
  readonly kv: OrderedKv;
  readonly codec: RowCodec;
  readonly guard: KvGuard;
}

/** Writes a change atomically. */
export async function writeChange(
  target: JournalTarget,
  change: AtomicChange,
): Promise<void> {
  const { kv, guard } = target;
  const all = [...change.ahead, ...change.switch];
  if (all.length === 0) return;
  if (isOneCommit(kv, all)) return await kv.commit(all, guard);
  await commitInBatches(target, [...change.prelude, ...change.ahead]);
  if (isOneCommit(kv, change.switch)) {
    return await kv.commit(change.switch, guard);
  }
  const journal = encodeOperations(change.switch);
  const chunks = cut(journal, kv.limits.valueBytes - ROW_OVERHEAD_BYTES)
    .map((chunk, at) => target.codec.set(journalKey(at), chunk));
  await commitInBatches(target, chunks);
  const marker = [chunks.length, crc32(journal)].map(encodeU32);
  await kv.commit([target.codec.set(MARKER_KEY, ...marker)], guard);
  await applyJournal(target, change.switch);
}

/**
 * Applies a complete journal after a crash, or removes an incomplete one.
 *
 * @throws {RaftError} `corrupt` if the journal does not match its marker.
 */
export async function recoverJournal(target: JournalTarget): Promise<void> {
  const { kv, codec } = target;
  const value = await kv.get(MARKER_KEY);
  if (value === undefined) return await removeJournal(target);
  const body = viewOf(codec.body(MARKER_KEY, value));
  const { count, checksum } = codec.parse(MARKER_KEY, () => ({
    count: body.getUint32(0, true),
    checksum: body.getUint32(4, true),
  }));
  const chunks: Uint8Array[] = [];
  for (let at = 0; at < count; at++) {
    const key = journalKey(at);
    chunks.push(codec.body(key, await kv.get(key)));
  }
  const journal = joinBytes(chunks);
  if (crc32(journal) !== checksum) {
    throw codec.corrupt(MARKER_KEY, "the journal does not match its marker");
  }
  const operations = codec.parse(MARKER_KEY, () => decodeOperations(journal));
  await applyJournal(target, operations);
}

async function applyJournal(
  target: JournalTarget,
  operations: readonly RowOperation[],
): Promise<void> {
  await commitInBatches(target, operations);
  await target.kv.commit([{ type: "delete", key: MARKER_KEY }], target.guard);
  await removeJournal(target);
}

async function removeJournal(target: JournalTarget): Promise<void> {
  const keys: RowOperation[] = [];
  for await (const [key] of target.kv.list(JOURNAL_RANGE)) {
    keys.push({ type: "delete", key });
  }
  await commitInBatches(target, keys);
}

/**
 * Commits operations in order, with as many per commit as the engine allows.
 */
export async function commitInBatches(
  { kv, guard }: JournalTarget,
  operations: readonly RowOperation[],
): Promise<void> {
  let from = 0;
  while (from < operations.length) {
    let to = from;
    let bytes = 0;
    while (to < operations.length && to - from < kv.limits.batchOps) {
      bytes += operationBytes(operations[to]);
      if (to > from && bytes > kv.limits.batchBytes) break;
      to++;
    }
    await kv.commit(operations.slice(from, to), guard);
    from = to;
  }
}

function isOneCommit(
  { limits }: OrderedKv,
  operations: readonly RowOperation[],
): boolean {
  if (operations.length > limits.batchOps) return false;
  let bytes = 0;
  for (const operation of operations) bytes += operationBytes(operation);
  return bytes <= limits.batchBytes;
}

function operationBytes(operation: RowOperation | undefined): number {
  if (operation === undefined) return 0;
  const { key } = operation;
  return operation.type === "set"
    ? key.length + operation.value.length
    : key.length;
}

/** Splits bytes into chunks of at most `size` bytes. */
export function cut(bytes: Uint8Array, size: number): Uint8Array[] {
  const chunks: Uint8Array[] = [];
  for (let at = 0; at < bytes.length; at += size) {
    chunks.push(bytes.subarray(at, at + size));
  }
  return chunks;
}

function encodeOperations(operations: readonly RowOperation[]): Uint8Array {
  const parts: Uint8Array[] = [];
  for (const operation of operations) {
    parts.push(encodeU32(operation.key.length), operation.key);
    if (operation.type === "delete") parts.push(encodeU32(0));
    else parts.push(encodeU32(1 + operation.value.length), operation.value);
  }
  return joinBytes(parts);
}

function encodeU32(value: number): Uint8Array {
  const bytes = new Uint8Array(4);
  viewOf(bytes).setUint32(0, value, true);
  return bytes;
}

function decodeOperations(bytes: Uint8Array): RowOperation[] {
  const operations: RowOperation[] = [];
  let at = 0;
  const take = (length: number): Uint8Array => {
    if (at + length > bytes.length) {
      throw new Error("Cannot read the journal: it ends within an operation");
    }
    return bytes.slice(at, at += length);
  };
  while (at < bytes.length) {
    const key = take(viewOf(take(4)).getUint32(0, true));
    const mark = viewOf(take(4)).getUint32(0, true);
    operations.push(
      mark === 0
        ? { type: "delete", key }
        : { type: "set", key, value: take(mark - 1) },
    );
  }
  return operations;
}
