/**
 * The bounds and terms of a log, and the rules by which they change. The rules
 * prevent gaps in the log and wrong member ids, which no storage could repair
 * later.
 *
 * @module
 */
import {
  type Entry,
  entryBytes,
  type EntryId,
  type GroupId,
  type LogIndex,
  type MemberId,
  type Term,
  type TermRun,
} from "../../src/core/types.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import type { GroupWrite, ReadRange } from "../../src/contracts/storage.ts";

/** The group state used to validate the next write. */
export interface LogBounds {
  readonly id: MemberId;
  readonly firstIndex: LogIndex;
  /** Last index in the log, or `firstIndex - 1` if the log is empty. */
  readonly lastIndex: LogIndex;
  /** Term of the entry before `firstIndex`. */
  readonly prevTerm: Term;
  /** Terms of the entries. Never mutated in place. */
  readonly termRuns: readonly TermRun[];
}

/** Consecutive entries of one term. */
export interface EntryRun {
  readonly term: Term;
  readonly first: LogIndex;
  readonly count: number;
}

const NO_RUNS: readonly TermRun[] = [];

/**
 * Checks one group write and returns the new bounds of the group.
 *
 * @param current The current bounds, or `undefined` if the group does not
 * exist.
 * @throws {RangeError} If the group is missing or already exists, if an id,
 * term or index is out of range, or if the entries leave a gap.
 */
export function checkGroupWrite(
  write: GroupWrite,
  current: LogBounds | undefined,
): LogBounds {
  checkInteger(write, "group", write.group, 1);
  const bounds = checkCreate(write, current);
  if (write.hardState !== undefined) checkHardState(write);
  if (write.conf !== undefined) {
    checkInteger(write, "conf.index", write.conf.index, 0);
  }
  return checkEntries(write, checkSnapshot(write, bounds));
}

function checkCreate(
  write: GroupWrite,
  current: LogBounds | undefined,
): LogBounds {
  if (write.create === undefined) {
    if (current !== undefined) return current;
    throw new RangeError(
      `Cannot write to group ${write.group}: the group does not exist, and the write does not create it`,
    );
  }
  const { id, snapshot } = write.create;
  const isEmpty = current?.lastIndex === 0 && current.id === id;
  if (current !== undefined && !(isEmpty && snapshot.index === 0)) {
    throw new RangeError(
      `Cannot create group ${write.group}: it already exists with member ${current.id}, and its log ends at ${current.lastIndex}`,
    );
  }
  checkInteger(write, "create.id", id, 1);
  checkInteger(write, "create.snapshot.index", snapshot.index, 0);
  checkInteger(write, "create.snapshot.term", snapshot.term, 0);
  return emptyBounds(id, snapshot);
}

/** Returns the bounds of an empty log that follows a snapshot. */
export function emptyBounds(
  id: MemberId,
  { index, term }: EntryId,
): LogBounds {
  const firstIndex = index + 1;
  return {
    id,
    firstIndex,
    lastIndex: index,
    prevTerm: term,
    termRuns: NO_RUNS,
  };
}

function checkHardState(write: GroupWrite): void {
  if (write.hardState === undefined) return;
  const { term, vote, commit } = write.hardState;
  checkInteger(write, "hardState.term", term, 0);
  if (vote !== null) checkInteger(write, "hardState.vote", vote, 1);
  checkInteger(write, "hardState.commit", commit, 0);
}

function checkSnapshot(write: GroupWrite, bounds: LogBounds): LogBounds {
  const { group, snapshot } = write;
  if (snapshot === undefined) return bounds;
  checkInteger(write, "snapshot.index", snapshot.index, 1);
  checkInteger(write, "snapshot.term", snapshot.term, 1);
  return installBounds(bounds, group, snapshot);
}

/**
 * Returns the bounds after a snapshot has replaced the log up to its index.
 * Later entries stay only if the log holds the snapshot's last entry (thesis
 * §5.3).
 *
 * @throws {RangeError} If the snapshot is older than the log.
 */
export function installBounds(
  bounds: LogBounds,
  group: GroupId,
  snapshot: EntryId,
): LogBounds {
  const { index } = snapshot;
  if (index < bounds.firstIndex - 1) {
    throw new RangeError(
      `Cannot write to group ${group}: the snapshot at index ${index} is older than the log, which starts at ${bounds.firstIndex}`,
    );
  }
  if (holdsEntry(bounds, snapshot)) return compactBounds(bounds, index);
  return emptyBounds(bounds.id, snapshot);
}

/**
 * Returns the bounds after the entries up to `index` were deleted.
 *
 * @throws {RangeError} If the log does not contain `index`.
 */
export function compactBounds(bounds: LogBounds, index: LogIndex): LogBounds {
  const { lastIndex, id } = bounds;
  const term = termAt(bounds, index);
  if (index === lastIndex) return emptyBounds(id, { index, term });
  const firstIndex = index + 1;
  const termRuns = [
    { term: termAt(bounds, firstIndex), firstIndex },
    ...bounds.termRuns.filter((run) => run.firstIndex > firstIndex),
  ];
  return { id, firstIndex, lastIndex, prevTerm: term, termRuns };
}

/** True if the entry is in the log or directly before it. */
export function holdsEntry(
  bounds: LogBounds,
  { index, term }: EntryId,
): boolean {
  const isInRange = index >= bounds.firstIndex - 1 && index <= bounds.lastIndex;
  return isInRange && termAt(bounds, index) === term;
}

/**
 * Returns the term of an entry in `[firstIndex - 1, lastIndex]`.
 *
 * @throws {RangeError} If `index` is outside this range.
 */
export function termAt(bounds: LogBounds, index: LogIndex): Term {
  if (index < bounds.firstIndex - 1 || index > bounds.lastIndex) {
    throw new RangeError(
      `Cannot return the term of entry ${index}: the log has entries ${bounds.firstIndex} to ${bounds.lastIndex}`,
    );
  }
  // Search backwards: most calls ask for an entry of the newest term.
  for (let i = bounds.termRuns.length - 1; i >= 0; i--) {
    const run = bounds.termRuns[i];
    if (run !== undefined && run.firstIndex <= index) return run.term;
  }
  return bounds.prevTerm;
}

/**
 * Checks that the range of a read begins within the log.
 *
 * @throws {RaftError} `compacted` if it begins before the log.
 * @throws {RangeError} If it begins after the log, or if it is empty.
 */
export function checkRange(
  range: ReadRange,
  bounds: Pick<LogBounds, "firstIndex" | "lastIndex">,
): void {
  const { group, from, through } = range;
  const { firstIndex, lastIndex } = bounds;
  if (from < firstIndex) {
    throw new RaftError(
      "compacted",
      `Cannot read entry ${from} of group ${group}: its log starts at ${firstIndex}`,
    );
  }
  if (from <= lastIndex && from <= through) return;
  throw new RangeError(
    `Cannot read entries ${from} to ${through} of group ${group}: its log has entries ${firstIndex} to ${lastIndex}`,
  );
}

function checkEntries(write: GroupWrite, before: LogBounds): LogBounds {
  const { entries, group } = write;
  let bounds = before;
  let run: { term: Term; first: LogIndex; count: number } | undefined;
  for (const { index, term } of entries) {
    if (run !== undefined && index !== run.first + run.count) {
      throw new RangeError(
        `Cannot write to group ${group}: entry ${
          run.first + run.count - 1
        } is followed by entry ${index}`,
      );
    }
    if (run !== undefined && term === run.term) {
      run.count++;
      continue;
    }
    checkInteger(write, "index", index, 1);
    checkInteger(write, "term", term, 1);
    if (run !== undefined) bounds = appendBounds(bounds, group, run);
    run = { term, first: index, count: 1 };
  }
  if (run === undefined) return bounds;
  checkInteger(write, "index", run.first + run.count - 1, 1);
  return appendBounds(bounds, group, run);
}

/**
 * Returns the bounds after new entries have replaced all entries from their
 * first index on (H53).
 *
 * @throws {RangeError} If they leave a gap, or if their term is too old.
 */
export function appendBounds(
  bounds: LogBounds,
  group: GroupId,
  { count, first, term }: EntryRun,
): LogBounds {
  const { firstIndex, id, prevTerm } = bounds;
  if (count === 0 || first < firstIndex || first > bounds.lastIndex + 1) {
    throw new RangeError(
      `Cannot write to group ${group}: ${count} entries from index ${first} do not fit its log, which has entries ${firstIndex} to ${bounds.lastIndex}`,
    );
  }
  const before = termAt(bounds, first - 1);
  if (before > term) {
    throw new RangeError(
      `Cannot write to group ${group}: entry ${first} has term ${term}, but the entry before it has term ${before}`,
    );
  }
  const kept = cutRuns(bounds.termRuns, first);
  const termRuns = kept.at(-1)?.term === term
    ? kept
    : [...kept, { term, firstIndex: first }];
  const lastIndex = first + count - 1;
  return { id, firstIndex, lastIndex, prevTerm, termRuns };
}

/**
 * Returns the term runs that start before `index`. Returns the same array if
 * all of them do.
 */
function cutRuns(
  runs: readonly TermRun[],
  index: LogIndex,
): readonly TermRun[] {
  let count = runs.length;
  while (count > 0 && (runs[count - 1]?.firstIndex ?? 0) >= index) count--;
  return count === runs.length ? runs : runs.slice(0, count);
}

function checkInteger(
  write: GroupWrite,
  name: string,
  value: number,
  least: number,
): void {
  if (Number.isSafeInteger(value) && value >= least) return;
  throw new RangeError(
    `Cannot write to group ${write.group}: ${name} is ${value}, expected a whole number of at least ${least}`,
  );
}

/**
 * Returns the newest entries that fit into `maxBytes`.
 *
 * @param overheadBytes Added to the size of each entry.
 */
export function newestEntries(
  entries: readonly Entry[],
  maxBytes: number,
  overheadBytes = 0,
): Entry[] {
  let bytes = 0;
  const tooOld = entries.findLastIndex((entry) =>
    (bytes += entryBytes(entry) + overheadBytes) > maxBytes
  );
  return entries.slice(tooOld + 1);
}
