/**
 * Copies the live entries of a segment to the end of the log, so that the
 * segment can be deleted. Only the positions of the entries change.
 *
 * @module
 */
import type { GroupId, LogIndex } from "../../src/core/types.ts";
import type { StorageDamage } from "../../src/contracts/storage.ts";
import type { RecordPlace } from "./entry_index.ts";
import type { FrameBuilder } from "./frame_builder.ts";
import type { GroupTable } from "./groups.ts";
import type { LogWriter } from "./log_writer.ts";
import {
  type DamagedRecord,
  examineRecords,
  type ReadSource,
} from "./reader.ts";
import { readRunHead, type RecordView, sliceRun } from "./records.ts";
import { segmentPath } from "./segment.ts";
import { isInstance } from "../../src/util/realm.ts";

/** Relocation yields to foreground writes for at most this many flushes. */
const MAX_YIELDS = 16;
/**
 * A step also stops yielding once the log has grown by this multiple of the
 * step's size. Otherwise, large batches could fill the log faster than the
 * compactor frees it.
 */
const MAX_GROWTH = 3;

/** A record with entries to move. */
interface MovedRecord {
  readonly group: GroupId;
  /** Sequence of the frame that created the group. */
  readonly born: number;
  /** Index of the first live entry in the record. */
  readonly first: LogIndex;
  readonly place: RecordPlace;
}

/** Options of {@linkcode relocate}. */
export interface RelocationOptions {
  readonly source: ReadSource;
  readonly groups: GroupTable;
  readonly writer: LogWriter;
  /** Returns true if the relocation must stop after the current step. */
  readonly isStopping: () => boolean;
  /**
   * Drops the entries of a group up to `through`. Rejects with a `RangeError`
   * if the group's current snapshot does not contain them.
   */
  readonly compact: (group: GroupId, through: LogIndex) => Promise<void>;
  /**
   * Called for damaged entries that no snapshot covers, which stay in the log.
   */
  readonly onDamage: (damage: StorageDamage) => void;
}

/**
 * Copies the live entries of a segment to the end of the log, in steps of about
 * 1 MiB. Each step is durable before the next one is read. Entries that are
 * dropped or replaced meanwhile are skipped. Damaged entries are dropped if a
 * snapshot contains them.
 *
 * @throws {RaftError} If reading or writing fails for another reason.
 */
export async function relocate(
  segment: number,
  options: RelocationOptions,
): Promise<void> {
  const { source, groups, writer, isStopping } = options;
  const records = plan(segment, groups);
  const release = source.hold([segment]);
  let writtenBytes = writer.writtenBytes;
  try {
    for await (const found of examineRecords(source, records)) {
      if (isStopping()) return;
      if ("error" in found) {
        await drop(found, options);
        continue;
      }
      const bytes = found.reduce((sum, [{ place }]) => sum + place.bytes, 0);
      const enough = writtenBytes + MAX_GROWTH * bytes;
      // Yield to foreground writes.
      for (let i = 0; i < MAX_YIELDS && writer.isBusy; i++) {
        if (writer.writtenBytes >= enough) break;
        await writer.flushed();
      }
      writtenBytes = writer.writtenBytes;
      await writer.insert((builder) => {
        for (const [moved, view] of found) {
          copyLive(builder, groups, view, moved);
        }
      });
    }
  } finally {
    release();
  }
}

/** Drops the entries of a damaged record and all entries before them. */
async function drop(
  { wanted, error: { message } }: DamagedRecord<MovedRecord>,
  { compact, groups, onDamage, source }: RelocationOptions,
): Promise<void> {
  const { group, place } = wanted;
  const live = livePart(groups, wanted);
  if (live === undefined) return;
  try {
    await compact(group, live.through);
  } catch (error) {
    if (!isInstance(error, RangeError)) throw error;
    const file = segmentPath(source.directory, place.segment);
    onDamage({ group, file, offset: place.offset, reason: message });
  }
}

function plan(segment: number, groups: GroupTable): MovedRecord[] {
  const records: MovedRecord[] = [];
  for (const { group, born, index } of groups.list()) {
    for (const first of index.firstsIn(segment)) {
      const place = index.placeOf(index.rowOf(first));
      records.push({ group, born, first, place });
    }
  }
  return records.sort((a, b) => a.place.offset - b.place.offset);
}

/** Appends a copy of a record without the entries that are no longer live. */
function copyLive(
  builder: FrameBuilder,
  groups: GroupTable,
  view: RecordView,
  moved: MovedRecord,
): void {
  const live = livePart(groups, moved);
  if (live === undefined) return;
  const { from, through } = live;
  const { term } = readRunHead(view);
  const run = { term, first: from, count: through - from + 1 };
  builder.relocate(moved.group, run, sliceRun(view, from, through));
}

/** Returns the range of entries in the moved record that are still live. */
function livePart(
  groups: GroupTable,
  { born, first, group, place }: MovedRecord,
): { readonly from: LogIndex; readonly through: LogIndex } | undefined {
  const state = groups.get(group);
  if (state?.born !== born) return undefined;
  const { index, firstIndex, lastIndex } = state;
  const row = index.rowOf(Math.max(first, firstIndex));
  if (row < 0) return undefined;
  const { segment, offset } = index.placeOf(row);
  if (segment !== place.segment || offset !== place.offset) return undefined;
  const from = index.firstOf(row);
  const through = Math.min(lastIndex, index.firstOf(row + 1) - 1);
  return { from, through };
}
