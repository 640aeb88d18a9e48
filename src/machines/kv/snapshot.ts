/**
 * The snapshot format of the key-value store. A snapshot consists of frames:
 *
 * ```text
 * ["balsa.kv", 1, oldest revision, last lease id, true if it is full,
 *  changes and bytes that the history keeps, id]
 * [1, [key, value, revision, created, version, lease, key…]]   keys ascending
 * [2, [revision, key, value or null, lease, revision…]]        the history
 * [3, [lease, ttlMs, renewals, lease…]]                        ascending
 * [4, name, token, [lease, owner, lease…]]                     one lock
 * [5, revision, keys, digest of the store, digest of leases]   the end
 * ```
 *
 * All keys are sort keys (see `key_order.ts`). The items are those of the
 * oldest revision in the history. Replaying the history on them yields the
 * current state. Equal stores encode to identical bytes (H127).
 *
 * @module
 */
import * as z from "zod/mini";
import { newerFormat } from "../../codec/minor_release.ts";
import { compile, safeParseWith } from "../../codec/parse.ts";
import { CborWriter } from "../../codec/cbor_writer.ts";
import { id, natural as count } from "../../codec/schema.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { SnapshotSource } from "../../contracts/state_machine.ts";
import {
  FRAME_TARGET_BYTES,
  frameChunks,
  SnapshotFrameReader,
  SnapshotFrameWriter,
} from "../../codec/snapshot_frames.ts";
import { Content } from "./content.ts";
import { isSortKey } from "./key_order.ts";
import { Leases } from "./leases.ts";
import type { KeyEntry } from "../tree/record_tree.ts";
import { type Change, RevisionStore } from "./store.ts";
import {
  historyLimit,
  leaseId,
  leaseOrNone,
  name,
  ttlMs,
  value,
} from "./schema.ts";
import type { KvLeaseId } from "./types.ts";

/** Keeps a long lock queue within the maximum frame size. */
const CLIENTS_PER_FRAME = 1_000;
const NAME = "balsa.kv";
const VERSION = 1;
const KIND = {
  items: 1,
  changes: 2,
  leases: 3,
  lock: 4,
  end: 5,
} as const;
/** The highest known frame kind. Anything higher comes from a newer release. */
const LAST_KIND = Math.max(...Object.values(KIND));

/** Approximate number of bytes that a row takes besides its key and value. */
const ROW_OVERHEAD_BYTES = 32;

const ACTION = "Cannot restore a key-value store";

const rows = z.array(z.unknown());
const key = z.string().check(z.refine(isSortKey));
const header = z.tuple([
  z.literal(NAME),
  z.literal(VERSION),
  count,
  count,
  z.boolean(),
  historyLimit,
  historyLimit,
  count,
]);
const bodyFrame = z.union([
  z.tuple([z.literal(KIND.items), rows]),
  z.tuple([z.literal(KIND.changes), rows]),
  z.tuple([z.literal(KIND.leases), rows]),
  z.tuple([z.literal(KIND.lock), name, id, rows]),
  z.tuple([z.literal(KIND.end), count, count, count, count]),
]);
const item = compile(z.tuple([key, value, id, id, id, leaseOrNone]));
const change = compile(z.tuple([id, key, z.nullable(value), leaseOrNone]));
const lease = z.tuple([leaseId, ttlMs, count]);
const lockClient = z.tuple([id, name]);

/** Captures the content at once, and encodes it when the chunks are read. */
export function captureSnapshot(content: Content): SnapshotSource {
  const store = content.store.capture();
  const leases = content.leases.capture();
  const { id, isFull } = content;
  function* frames(): Generator<Uint8Array, void, undefined> {
    const writer = new SnapshotFrameWriter();
    const { limits: { bytes, changes }, oldest } = store;
    yield writer.frame([
      NAME,
      VERSION,
      oldest,
      leases.lastId,
      isFull,
      changes,
      bytes,
      id,
    ]);
    yield* rowFrames(writer, ITEM_ROWS, store.entries());
    yield* rowFrames(writer, CHANGE_ROWS, store.changes);
    yield* rowFrames(writer, LEASE_ROWS, leases.leases);
    for (const { clients, name, token } of leases.locks) {
      for (let at = 0; at < clients.length; at += CLIENTS_PER_FRAME) {
        const some = clients.slice(at, at + CLIENTS_PER_FRAME);
        yield writer.frame([KIND.lock, name, token, some.flat()]);
      }
    }
    const { digest, revision, size } = store;
    yield writer.frame([KIND.end, revision, size, digest, leases.digest]);
  }
  return {
    async *chunks() {
      yield* frameChunks(frames());
    },
  };
}

/** How to write the rows of one kind of frame. */
interface RowFormat<Row> {
  readonly kind: number;
  /** Number of fields in a row. */
  readonly width: number;
  /**
   * Writes the fields of a row. Returns the total length of the key and the
   * value.
   */
  write(cbor: CborWriter, row: Row): number;
}

const ITEM_ROWS: RowFormat<KeyEntry> = {
  kind: KIND.items,
  width: 6,
  write(cbor, [sortKey, stored]) {
    cbor.value(sortKey);
    cbor.bytes(stored.value);
    cbor.uint(stored.revision);
    cbor.uint(stored.created);
    cbor.uint(stored.version);
    cbor.value(stored.lease);
    return sortKey.length + stored.length;
  },
};

const CHANGE_ROWS: RowFormat<Change> = {
  kind: KIND.changes,
  width: 4,
  write(cbor, { after, revision, sortKey }) {
    cbor.uint(revision);
    cbor.value(sortKey);
    cbor.value(after?.value ?? null);
    cbor.value(after?.lease ?? 0);
    return sortKey.length + (after?.length ?? 0);
  },
};

const LEASE_ROWS: RowFormat<readonly KvLeaseId[]> = {
  kind: KIND.leases,
  width: 3,
  write(cbor, numbers) {
    for (const number of numbers) cbor.value(number);
    return 0;
  },
};

/** Groups rows into frames of about {@linkcode FRAME_TARGET_BYTES}. */
function* rowFrames<Row>(
  writer: SnapshotFrameWriter,
  { kind, width, write }: RowFormat<Row>,
  rows: Iterable<Row>,
): Generator<Uint8Array, void, undefined> {
  const fields = new CborWriter();
  let bytes = 0;
  let count = 0;
  const takeFrame = () => {
    const head = new CborWriter();
    head.array(2);
    head.uint(kind);
    head.array(count);
    const frame = writer.encodedFrame(
      head.writtenSince(0),
      fields.writtenSince(0),
    );
    fields.truncate(0);
    bytes = count = 0;
    return frame;
  };
  for (const row of rows) {
    bytes += ROW_OVERHEAD_BYTES + write(fields, row);
    count += width;
    if (bytes >= FRAME_TARGET_BYTES) yield takeFrame();
  }
  if (count > 0) yield takeFrame();
}

/**
 * Decodes a snapshot from chunks of any size.
 *
 * @throws {RaftError} `corrupt` if the bytes are damaged or incomplete, or if
 * more bytes follow; `unsupportedFormat` if they have another version.
 */
export async function readSnapshot(
  chunks: AsyncIterable<Uint8Array>,
): Promise<Content> {
  const reader = new SnapshotFrameReader(chunks);
  try {
    const [, , oldest, lastId, isFull, changes, bytes, id] = parseHeader(
      await reader.next(),
    );
    const store = new RevisionStore(oldest);
    store.limits = { changes, bytes };
    const leases = new Leases(lastId);
    const content = new Content(store, leases);
    content.isFull = isFull;
    content.id = id;
    let last = "";
    for (;;) {
      const frame = parseBody(await reader.next());
      switch (frame[0]) {
        case KIND.items:
          last = restoreItems(store, frame[1], last);
          break;
        case KIND.changes:
          restoreChanges(store, frame[1]);
          break;
        case KIND.leases:
          for (const row of parseRows(lease, frame[1])) leases.restore(...row);
          break;
        case KIND.lock:
          restoreLock(leases, frame[1], frame[2], frame[3]);
          break;
        case KIND.end:
          assertComplete(content, frame);
          await reader.end();
          return content;
      }
    }
  } finally {
    await reader.close();
  }
}

/**
 * Adds the items of a frame. Their keys must be above `last`. Returns the new
 * last sort key.
 */
function restoreItems(
  store: RevisionStore,
  rows: readonly unknown[],
  last: string,
): string {
  let previous = last;
  for (const row of parseRows(item, rows)) {
    const [key, value, revision, created, version, lease] = row;
    if (key <= previous) {
      throw corrupt(`key ${JSON.stringify(key)} is not in order`);
    }
    if (revision > store.revision) {
      throw corrupt(
        `key ${
          JSON.stringify(key)
        } has revision ${revision}, but the store has ` +
          `revision ${store.revision}`,
      );
    }
    store.restore(key, value, { revision, created, version, lease });
    previous = key;
  }
  return previous;
}

/** Replays the stored history on `store`. */
function restoreChanges(store: RevisionStore, rows: readonly unknown[]): void {
  for (const [revision, key, value, lease] of parseRows(change, rows)) {
    // A change with a higher revision completes the previous one.
    if (revision > store.revision + 1) store.commit();
    if (revision !== store.revision + 1) {
      throw corrupt(`revision ${revision} of its history is not in order`);
    }
    if (value === null) store.delete(key);
    else store.put(key, value, lease);
  }
}

function restoreLock(
  leases: Leases,
  name: string,
  token: number,
  clients: readonly unknown[],
): void {
  for (const [id, owner] of parseRows(lockClient, clients)) {
    const lease = leases.get(id);
    if (lease === undefined || lease.lock !== undefined) {
      throw corrupt(`the lock ${JSON.stringify(name)} has a wrong lease ${id}`);
    }
    leases.enqueue(name, owner, lease).token = token;
  }
}

/** Finishes the restore, and verifies the state against the end frame. */
function assertComplete(
  { leases, store }: Content,
  end: readonly [unknown, number, number, number, number],
): void {
  store.commit();
  for (const [sortKey, { lease }] of store.from("")) {
    if (lease === 0) continue;
    if (leases.get(lease) === undefined) {
      throw corrupt(`the snapshot is missing lease ${lease}, which has keys`);
    }
    leases.move(sortKey, 0, lease);
  }
  const found = [store.revision, store.size, store.digest, leases.digest];
  if (found.every((number, at) => number === end[at + 1])) return;
  throw corrupt(
    `the snapshot's end frame has the numbers ${
      end.slice(1).join(", ")
    }, but its ` +
      `content has ${found.join(", ")} (revision, keys, and two digests)`,
  );
}

function parseHeader(content: readonly unknown[]): z.infer<typeof header> {
  if (content[0] !== NAME) {
    throw corrupt("the header is missing");
  }
  if (content[1] !== VERSION) {
    throw new RaftError(
      "unsupportedFormat",
      `${ACTION}: the snapshot's format has version ` +
        `${content[1]}, expected ${VERSION}`,
    );
  }
  return parse(header, content);
}

function parseBody(content: readonly unknown[]): z.infer<typeof bodyFrame> {
  const [kind] = content;
  if (Number.isSafeInteger(kind) && Number(kind) > LAST_KIND) {
    throw newerFormat(ACTION, `it has a frame of type ${kind}`);
  }
  return parse(bodyFrame, content);
}

/** Splits the content of a frame into rows. */
function* parseRows<T extends unknown[]>(
  row: z.ZodMiniType<T> & {
    readonly def: { readonly items: readonly unknown[] };
  },
  content: readonly unknown[],
): Generator<T, void, undefined> {
  const { length } = row.def.items;
  for (let at = 0; at < content.length; at += length) {
    yield parse(row, content.slice(at, at + length));
  }
}

function parse<T>(schema: z.ZodMiniType<T>, content: unknown): T {
  const parsed = safeParseWith(schema, content);
  if (!parsed.success) {
    throw corrupt("a frame has an unexpected structure", parsed.error);
  }
  return parsed.data;
}

function corrupt(what: string, cause?: unknown): RaftError {
  return new RaftError("corrupt", `${ACTION}: ${what}`, { cause });
}
