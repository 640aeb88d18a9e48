/**
 * Reads the newest entries of all groups when a log is opened. The entries of
 * thousands of groups can be interleaved, so one pass over the segments is much
 * faster than a read per group.
 *
 * @module
 */
import type { Entry, GroupId, LogIndex } from "../../src/core/types.ts";
import type { GroupState } from "./groups.ts";
import { examineRecords, type RecordSource, type WantedRun } from "./reader.ts";
import { readRun } from "./records.ts";
import { newestEntries } from "../common/log_bounds.ts";

/**
 * Approximate memory of an entry in addition to its payload: the object, its
 * byte array and its buffer.
 */
const OVERHEAD_BYTES = 400;

/** A part of a group's tail. */
interface TailRun extends WantedRun {
  readonly state: GroupState;
}

/**
 * Reads the newest entries of each group, with at most `maxBytes` of memory per
 * group, including runtime overhead. A group with damaged or unreadable entries
 * gets no tail, and its `damage` is set to the first error.
 *
 * Leaves out the entries that the group's snapshot contains. The group needs
 * them only for slow followers, so damage in them must not stop the group.
 *
 * @param snapshotOf Returns the index of the snapshot that a group uses.
 * @throws {RaftError} `storageFailed` if no file can be opened.
 */
export async function readTails(
  source: RecordSource,
  states: readonly GroupState[],
  maxBytes: number,
  snapshotOf: (state: GroupState) => LogIndex,
): Promise<Map<GroupId, Entry[]>> {
  const runs = states.filter(({ damage }) => damage === undefined)
    .flatMap((state) => planTail(state, maxBytes, snapshotOf(state)));
  runs.sort((a, b) =>
    a.place.segment - b.place.segment || a.place.offset - b.place.offset
  );
  const tails = new Map<GroupId, Entry[]>();
  for await (const found of examineRecords(source, runs)) {
    if ("error" in found) {
      found.wanted.state.damage ??= found.error;
      tails.delete(found.wanted.group);
      continue;
    }
    for (const [{ from, group, state, through }, record] of found) {
      if (state.damage !== undefined) continue;
      const tail = tails.getOrInsert(group, []);
      for (const entry of readRun(record, from, through)) tail.push(entry);
    }
  }
  for (const [group, tail] of tails) {
    // Relocated entries can follow newer ones in the file.
    tail.sort((a, b) => a.index - b.index);
    // `planTail` cannot enforce the limit, because decoded entries take more
    // memory than their records.
    tails.set(group, newestEntries(tail, maxBytes, OVERHEAD_BYTES));
  }
  return tails;
}

/** Returns the records with the newest entries after `after`, newest first. */
function planTail(
  state: GroupState,
  maxBytes: number,
  after: LogIndex,
): TailRun[] {
  const { group, index, lastIndex } = state;
  const runs: TailRun[] = [];
  let bytes = 0;
  let through = lastIndex;
  for (let row = index.rows - 1; row >= 0 && through > after; row--) {
    const from = Math.max(index.firstOf(row), after + 1);
    const place = index.placeOf(row);
    bytes += place.bytes + OVERHEAD_BYTES * (through + 1 - from);
    if (bytes > maxBytes) break;
    runs.push({ group, from, through, place, state });
    through = from - 1;
  }
  return runs;
}
