/**
 * Reads the newest entries of all groups when a log is opened. The entries of
 * thousands of groups can be interleaved, so one pass over the segments is much
 * faster than a read per group.
 *
 * @module
 */
import { isRaftError, type RaftError } from "../../src/contracts/errors.ts";
import type { Entry, GroupId, LogIndex } from "../../src/core/types.ts";
import type { GroupState } from "./groups.ts";
import {
  examineSpan,
  type RecordSource,
  takeSpan,
  type WantedRun,
} from "./reader.ts";
import { isDamage } from "../common/errors.ts";
import { readRun, type RecordView } from "./records.ts";
import { newestEntries } from "../common/log_bounds.ts";

/**
 * Approximate memory of an entry in addition to its payload: the object, its
 * byte array and its buffer.
 */
const OVERHEAD_BYTES = 400;

/** The newest entries of all groups. */
export interface Tails {
  /** Entries by group. Omits groups whose tail is empty or damaged. */
  readonly entries: ReadonlyMap<GroupId, readonly Entry[]>;
  /** The first error of each group with damaged or unreadable entries. */
  readonly damages: ReadonlyMap<GroupId, RaftError>;
}

/**
 * Reads the newest entries of each group, with at most `maxBytes` of memory per
 * group, including runtime overhead.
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
): Promise<Tails> {
  const runs = states.flatMap((state) =>
    planTail(state, maxBytes, snapshotOf(state))
  );
  runs.sort((a, b) =>
    a.place.segment - b.place.segment || a.place.offset - b.place.offset
  );
  const tails = new Map<GroupId, Entry[]>();
  const damages = new Map<GroupId, RaftError>();
  for (let at = 0; at < runs.length;) {
    const span = takeSpan(runs, at);
    at += span.length;
    const records = await examineEach(source, span);
    records.forEach((record, i) => {
      const run = span[i];
      if (run === undefined || damages.has(run.group)) return;
      if (isRaftError(record)) {
        damages.set(run.group, record);
        tails.delete(run.group);
        return;
      }
      const tail = tails.getOrInsert(run.group, []);
      for (const entry of readRun(record, run.from, run.through)) {
        tail.push(entry);
      }
    });
  }
  for (const [group, tail] of tails) {
    // Relocated entries can follow newer ones in the file.
    tail.sort((a, b) => a.index - b.index);
    // `planTail` cannot enforce the limit, because decoded entries take more
    // memory than their records.
    tails.set(group, newestEntries(tail, maxBytes, OVERHEAD_BYTES));
  }
  return { entries: tails, damages };
}

/**
 * Examines records, falling back to one read per record after an I/O error to
 * find out which groups are affected.
 */
async function examineEach(
  source: RecordSource,
  span: readonly WantedRun[],
): Promise<(RecordView | RaftError)[]> {
  try {
    return await examineSpan(source, span);
  } catch (error) {
    if (!isDamage(error)) throw error;
    if (span.length === 1) return [error];
  }
  const records: (RecordView | RaftError)[] = [];
  for (const run of span) records.push(...await examineEach(source, [run]));
  return records;
}

/** Returns the records with the newest entries after `after`, newest first. */
function planTail(
  state: GroupState,
  maxBytes: number,
  after: LogIndex,
): WantedRun[] {
  const { group, index, lastIndex } = state;
  const runs: WantedRun[] = [];
  let bytes = 0;
  let through = lastIndex;
  for (let row = index.rows - 1; row >= 0 && through > after; row--) {
    const from = Math.max(index.firstOf(row), after + 1);
    const place = index.placeOf(row);
    bytes += place.bytes + OVERHEAD_BYTES * (through + 1 - from);
    if (bytes > maxBytes) break;
    runs.push({ group, from, through, place });
    through = from - 1;
  }
  return runs;
}
