/**
 * Reads and verifies entries and other parts of groups.
 *
 * @module
 */
import { type LogBounds, termAt } from "../common/log_bounds.ts";
import type { ReadRange } from "../../src/contracts/storage.ts";
import {
  type Entry,
  entryBytes,
  type GroupId,
  type LogIndex,
} from "../../src/core/types.ts";
import { joinBytes } from "../../src/util/bytes.ts";
import { EntryAssembler, type EntryRows } from "./entry_rows.ts";
import { chunkKey, numberedKey, numberedRange, PART } from "./keys.ts";
import type { OrderedKv } from "./ordered_kv.ts";
import { ROW_OVERHEAD_BYTES } from "./rows.ts";
import { type LinkedPart, linkTo, type PartLink } from "./state_row.ts";

/** The engine to read from, and how it stores entries. */
export interface RowSource extends EntryRows {
  readonly kv: OrderedKv;
}

/** Reads the entries of a checked range; see `Storage.read`. */
export async function readEntries(
  source: RowSource,
  bounds: LogBounds,
  range: ReadRange,
): Promise<Entry[]> {
  const { group, from, maxBytes } = range;
  const through = Math.min(range.through, bounds.lastIndex);
  const entries: Entry[] = [];
  let bytes = 0;
  const keys = numberedRange(group, PART.entries, from, through + 1);
  const assembler = new EntryAssembler(source.codec);
  for await (const row of source.kv.list(keys)) {
    const entry = assembler.take(row);
    if (entry === undefined) continue;
    checkEntry(source, bounds, { group, index: from + entries.length, entry });
    bytes += entryBytes(entry);
    if (entries.length > 0 && bytes > maxBytes) return entries;
    entries.push(entry);
  }
  const next = from + entries.length;
  if (next <= through) throw missing(source, group, next);
  return entries;
}

/**
 * Reads the newest entries, at most `maxBytes`, in ascending order. Verifies
 * the last entry even if `maxBytes` is 0.
 */
export async function readTail(
  source: RowSource,
  bounds: LogBounds,
  wanted: { readonly group: GroupId; readonly maxBytes: number },
): Promise<Entry[]> {
  const { group, maxBytes } = wanted;
  const { firstIndex, lastIndex } = bounds;
  const tail: Entry[] = [];
  let bytes = 0;
  let index = lastIndex;
  const keys = numberedRange(group, PART.entries, firstIndex, lastIndex + 1);
  const assembler = new EntryAssembler(source.codec);
  for await (const row of source.kv.list({ ...keys, reverse: true })) {
    const entry = assembler.take(row);
    if (entry === undefined) continue;
    checkEntry(source, bounds, { group, index, entry });
    bytes += entryBytes(entry);
    if (bytes > maxBytes) return tail.reverse();
    tail.push(entry);
    index--;
  }
  if (index >= firstIndex) throw missing(source, group, index);
  return tail.reverse();
}

/**
 * Reads a part of a group. Its length and its checksum must match the group's
 * state.
 */
export async function readPart(
  { kv, codec }: RowSource,
  group: GroupId,
  wanted: { readonly part: LinkedPart; readonly link: PartLink },
): Promise<Uint8Array> {
  const { part, link } = wanted;
  const size = kv.limits.valueBytes - ROW_OVERHEAD_BYTES;
  const chunks: Uint8Array[] = [];
  for (let at = 0; at * size < link.bytes; at++) {
    const key = chunkKey(group, PART[part], at);
    chunks.push(codec.body(key, await kv.get(key)));
  }
  const bytes = joinBytes(chunks);
  const found = linkTo(bytes);
  const matchesLink = found.bytes === link.bytes &&
    (link.bytes === 0 || found.checksum === link.checksum);
  if (matchesLink) return bytes;
  throw codec.corrupt(
    chunkKey(group, PART[part], 0),
    "it does not match the checksum in the state of the group",
  );
}

/** Checks that an entry has the expected index and term (H61). */
function checkEntry(
  source: RowSource,
  bounds: LogBounds,
  found: { group: GroupId; index: LogIndex; entry: Entry },
): void {
  const { group, index, entry } = found;
  if (entry.index !== index) throw missing(source, group, index);
  const term = termAt(bounds, index);
  if (entry.term === term) return;
  throw source.codec.corrupt(
    numberedKey(group, PART.entries, index, 0),
    `entry ${index} of group ${group} has term ${entry.term}, expected ${term}`,
  );
}

function missing(source: RowSource, group: GroupId, index: LogIndex): Error {
  return source.codec.corrupt(
    numberedKey(group, PART.entries, index, 0),
    `entry ${index} of group ${group} is missing or incomplete`,
  );
}
