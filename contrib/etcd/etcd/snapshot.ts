/**
 * Writes the content of a store as an etcd database, for `etcdctl snapshot`.
 * `etcdutl snapshot restore` creates an etcd data directory from this file.
 *
 * The database is a bbolt file with 4 KiB pages, and larger pages span several
 * of them. Pages 0 and 1 are meta pages, page 2 is the freelist, and page 3
 * lists the buckets, each of which is a B+ tree.
 *
 * @module
 */
import { createHash } from "node:crypto";
import type { KvItem, KvLeaseItem } from "@balsa/raft/machines/kv";
import { encodeFrame } from "./protobuf.ts";
import { pause } from "./service.ts";
import { type EtcdStore, keyValue } from "./store.ts";

const PAGE_BYTES = 4_096;
const PAGE_HEAD_BYTES = 16;
const ELEMENT_BYTES = 16;
/** The flags of pages. */
const PAGE = { branch: 1, leaf: 2, meta: 4, free: 16 } as const;
/** The flag of an element that contains a bucket. */
const IS_BUCKET = 1;
const MAGIC = 0xed0cdaed;
const VERSION = 2;
/** Maximum size of an encoded item without its key and value. */
const ITEM_BYTES = 64;
/** The length of the encoded revision of an item. */
const REVISION_BYTES = 17;
/**
 * Maximum number of children of a branch. The keys of a branch are encoded
 * revisions.
 */
const MAX_CHILDREN = Math.floor(
  (PAGE_BYTES - PAGE_HEAD_BYTES) / (ELEMENT_BYTES + REVISION_BYTES),
);
/** Number of items to process before yielding to the event loop. */
const ITEMS_PER_TURN = 20_000;
/** Approximate size of the chunks of the file. */
const CHUNK_BYTES = 256 * 1024;

const encoder = new TextEncoder();

/** The rows of a bucket, in the order of their keys. */
interface Table {
  readonly count: number;
  /** Returns the maximum length of a key and its value. */
  bytes(row: number): number;
  key(row: number): Uint8Array;
  value(row: number): Uint8Array;
}

/** A page whose content is not encoded yet. */
interface Page {
  /** The number of the page, and how many pages of 4 KiB it takes. */
  readonly id: number;
  readonly span: number;
  readonly table: Table;
  /** The first row of the page or of its children. */
  readonly from: number;
  /** The row after the last one. */
  readonly to: number;
  /** Missing for leaves. */
  readonly children?: readonly Page[];
}

/** A part of the file. */
export interface SnapshotChunk {
  readonly bytes: Uint8Array;
  /** Number of bytes of the database that follow this part. */
  readonly remainingBytes: number;
}

/**
 * Yields the database and then its SHA-256, as etcd does. It captures this
 * member's state at the time of the call.
 */
export async function* snapshotChunks(
  store: EtcdStore,
): AsyncGenerator<SnapshotChunk, void> {
  const { machine } = store;
  const { revision } = machine;
  const leases = machine.query({ type: "leases" });
  const items = await byRevision(machine.entries());
  const buckets = {
    key: itemTable(items),
    lease: toTable(
      leases.type !== "leases" ? [] : leases.leases.toSorted(byId).map(
        ({ lease: id, ttlMs }) => {
          const ttl = Math.ceil(ttlMs / 1_000);
          return [integer(id), encodeFrame("Lease", { id, ttl }).subarray(5)];
        },
      ),
    ),
    meta: toTable([
      [encoder.encode("consistent_index"), integer(1)],
      // The database has no tombstones. Without this entry, the restored
      // revision would be too low if the latest change is a deletion.
      [encoder.encode("finishedCompactRev"), revisionKey(revision, 0)],
    ]),
  };
  let next = 4;
  const pages: Page[] = [];
  const roots: Element[] = [];
  for (const [name, table] of Object.entries(buckets)) {
    const value = new Uint8Array(16);
    for (const page of await layOut(table, next)) {
      next = page.id + page.span;
      pages.push(page);
      new DataView(value.buffer).setUint32(0, page.id, true);
    }
    roots.push({ flags: IS_BUCKET, key: encoder.encode(name), value });
  }
  const hash = createHash("sha256");
  const total = next * PAGE_BYTES;
  let sent = 0;
  let parts = [
    metaPage(0, next),
    metaPage(1, next),
    encodePage({ id: 2, span: 1 }, PAGE.free, []),
    encodePage({ id: 3, span: 1 }, PAGE.leaf, roots),
  ];
  let waiting = parts.length * PAGE_BYTES;
  for (const [at, page] of pages.entries()) {
    const encoded = encode(page);
    parts.push(encoded);
    waiting += encoded.length;
    if (waiting < CHUNK_BYTES && at < pages.length - 1) continue;
    const bytes = new Uint8Array(waiting);
    let end = 0;
    for (const part of parts) {
      bytes.set(part, end);
      end += part.length;
    }
    hash.update(bytes);
    sent += waiting;
    parts = [];
    waiting = 0;
    yield { bytes, remainingBytes: total - sent };
  }
  yield { bytes: new Uint8Array(hash.digest()), remainingBytes: 0 };
}

/**
 * The keys of a bucket are ordered by their bytes, so negative IDs come last.
 */
function byId(left: KvLeaseItem, right: KvLeaseItem): number {
  const unsigned = ({ lease }: KvLeaseItem) =>
    BigInt.asUintN(64, BigInt(lease));
  return Number(unsigned(left) - unsigned(right));
}

/** A merge sort that yields to the event loop. */
async function byRevision(items: Iterable<KvItem>): Promise<KvItem[]> {
  const runs: KvItem[][] = [];
  let run: KvItem[] = [];
  const close = async () => {
    runs.push(run.sort((left, right) => left.revision - right.revision));
    run = [];
    await pause();
  };
  for (const item of items) {
    run.push(item);
    if (run.length === ITEMS_PER_TURN) await close();
  }
  await close();
  while (runs.length > 1) {
    const [left = [], right = []] = runs.splice(0, 2);
    runs.push(await merge(left, right));
  }
  return runs[0] ?? [];
}

async function merge(
  left: readonly KvItem[],
  right: readonly KvItem[],
): Promise<KvItem[]> {
  const merged: KvItem[] = [];
  let [at, other] = [0, 0];
  for (;;) {
    const [first, second] = [left[at], right[other]];
    const isFirst = second === undefined ||
      first !== undefined && first.revision <= second.revision;
    const item = isFirst ? first : second;
    if (item === undefined) return merged;
    if (isFirst) at++;
    else other++;
    merged.push(item);
    if (merged.length % ITEMS_PER_TURN === 0) await pause();
  }
}

function itemTable(items: readonly KvItem[]): Table {
  const at = (row: number): KvItem => {
    const item = items[row];
    if (item === undefined) throw new RangeError(`There is no item ${row}`);
    return item;
  };
  return {
    count: items.length,
    bytes(row) {
      const { key, value } = at(row);
      // Each UTF-16 code unit needs at most three bytes in UTF-8.
      return REVISION_BYTES + ITEM_BYTES + 3 * key.length + value.length;
    },
    key(row) {
      const { revision } = at(row);
      // A sub-revision distinguishes items of the same revision.
      let sub = 0;
      while (items[row - sub - 1]?.revision === revision) sub++;
      return revisionKey(revision, sub);
    },
    value: (row) => encodeFrame("KeyValue", keyValue(at(row))).subarray(5),
  };
}

function toTable(rows: readonly (readonly [Uint8Array, Uint8Array])[]): Table {
  const [none, at] = [new Uint8Array(), (row: number) => rows[row] ?? []];
  return {
    count: rows.length,
    bytes: (row) => at(row).reduce((sum, { length }) => sum + length, 0),
    key: (row) => at(row)[0] ?? none,
    value: (row) => at(row)[1] ?? none,
  };
}

/** Splits a table into pages numbered from `next`. The last is the root. */
async function layOut(table: Table, next: number): Promise<Page[]> {
  const pages: Page[] = [];
  const add = (page: Pick<Page, "span" | "from" | "to" | "children">) => {
    pages.push({ id: next, table, ...page });
    next += page.span;
  };
  let from = 0;
  let bytes = PAGE_HEAD_BYTES;
  for (let row = 0; row < table.count; row++) {
    const more = ELEMENT_BYTES + table.bytes(row);
    if (row > from && bytes + more > PAGE_BYTES) {
      add({ span: Math.ceil(bytes / PAGE_BYTES), from, to: row });
      from = row;
      bytes = PAGE_HEAD_BYTES;
    }
    bytes += more;
    if (row % ITEMS_PER_TURN === 0) await pause();
  }
  // An empty bucket has an empty page.
  add({ span: Math.ceil(bytes / PAGE_BYTES), from, to: table.count });
  let level: readonly Page[] = [...pages];
  while (level.length > 1) {
    const start = pages.length;
    // Spread the children evenly, because bbolt fails on a branch with only
    // one.
    const count = Math.ceil(level.length / MAX_CHILDREN);
    for (let at = 0; at < count; at++) {
      const children = level.slice(
        Math.floor(at * level.length / count),
        Math.floor((at + 1) * level.length / count),
      );
      const [first, last] = [children[0], children.at(-1)];
      add({ span: 1, from: first?.from ?? 0, to: last?.to ?? 0, children });
    }
    level = pages.slice(start);
  }
  return pages;
}

function encode(page: Page): Uint8Array {
  const { children, from, table, to } = page;
  if (children !== undefined) {
    const elements = children.map(({ from, id }) => (
      { key: table.key(from), child: id }
    ));
    return encodePage(page, PAGE.branch, elements);
  }
  const elements = Array.from({ length: to - from }, (_, at) => ({
    flags: 0,
    key: table.key(from + at),
    value: table.value(from + at),
  }));
  return encodePage(page, PAGE.leaf, elements);
}

/** An element of a leaf, or of a branch. */
type Element =
  | {
    readonly flags: number;
    readonly key: Uint8Array;
    readonly value: Uint8Array;
  }
  | { readonly key: Uint8Array; readonly child: number };

function encodePage(
  { id, span }: Pick<Page, "id" | "span">,
  type: number,
  elements: readonly Element[],
): Uint8Array {
  const bytes = new Uint8Array(span * PAGE_BYTES);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, id, true);
  view.setUint16(8, type, true);
  view.setUint16(10, elements.length, true);
  view.setUint32(12, span - 1, true);
  let content = PAGE_HEAD_BYTES + elements.length * ELEMENT_BYTES;
  for (const [at, element] of elements.entries()) {
    const start = PAGE_HEAD_BYTES + at * ELEMENT_BYTES;
    const { key } = element;
    const offset = content - start;
    bytes.set(key, content);
    content += key.length;
    if ("child" in element) {
      view.setUint32(start, offset, true);
      view.setUint32(start + 4, key.length, true);
      view.setUint32(start + 8, element.child, true);
    } else {
      view.setUint32(start, element.flags, true);
      view.setUint32(start + 4, offset, true);
      view.setUint32(start + 8, key.length, true);
      view.setUint32(start + 12, element.value.length, true);
      bytes.set(element.value, content);
      content += element.value.length;
    }
  }
  return bytes;
}

/** Encodes the page that describes a file with `count` pages of 4 KiB. */
function metaPage(id: number, count: number): Uint8Array {
  const bytes = encodePage({ id, span: 1 }, PAGE.meta, []);
  const view = new DataView(bytes.buffer, PAGE_HEAD_BYTES);
  view.setUint32(0, MAGIC, true);
  view.setUint32(4, VERSION, true);
  view.setUint32(8, PAGE_BYTES, true);
  view.setUint32(16, 3, true); // the page with the buckets
  view.setUint32(32, 2, true); // the page with the free pages
  view.setUint32(40, count, true);
  view.setUint32(48, id, true); // the number of the transaction
  // 64-bit FNV-1a.
  let hash = 0xcbf29ce484222325n;
  for (let at = 0; at < 56; at++) {
    const mixed = (hash ^ BigInt(view.getUint8(at))) * 0x100000001b3n;
    hash = BigInt.asUintN(64, mixed);
  }
  view.setBigUint64(56, hash, true);
  return bytes;
}

/** Encodes a revision as a key of the bucket `key`. */
function revisionKey(revision: number, sub: number): Uint8Array {
  const bytes = new Uint8Array(REVISION_BYTES);
  bytes.set(integer(revision));
  bytes[8] = 0x5f;
  bytes.set(integer(sub), 9);
  return bytes;
}

function integer(value: number | bigint): Uint8Array {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(value));
  return bytes;
}
