/**
 * Applies the records of the log to the state of all groups. Recovery and
 * normal operation share this code, so a restart reproduces exactly the state
 * that was in memory.
 *
 * @module
 */
import type { RaftError } from "../../src/contracts/errors.ts";
import {
  appendBounds,
  compactBounds,
  type EntryRun,
  holdsEntry,
  installBounds,
  type LogBounds,
  termAt,
} from "../common/log_bounds.ts";
import {
  type AppliedConf,
  type GroupId,
  type HardState,
  INITIAL_HARD_STATE,
  type LogIndex,
  type MemberId,
  type SnapshotMeta,
  type Term,
  type TermRun,
} from "../../src/core/types.ts";
import {
  type GroupCheckpoint,
  readCheckpoint,
  readCheckpointHead,
} from "./checkpoint.ts";
import { EntryIndex, type RecordPlace } from "./entry_index.ts";
import { RECORD } from "./format.ts";
import { GONE, LiveBytes } from "./live_bytes.ts";
import {
  isRunRecord,
  readCompact,
  readConf,
  readCreate,
  readHardState,
  readRunHead,
  readSnapshot,
  type RecordView,
} from "./records.ts";

/**
 * Placeholder for entries that recovery knows only from a checkpoint, which
 * does not record positions.
 */
const NOWHERE: RecordPlace = {
  segment: GONE,
  offset: 0,
  bytes: 0,
  checksum: 0,
};

/** The state of one group after all records so far. */
export class GroupState implements GroupCheckpoint {
  readonly group: GroupId;
  readonly id: MemberId;
  /**
   * Sequence of the frame that created the group. Distinguishes groups that had
   * the same id at different times.
   */
  readonly born: number;
  /**
   * The last installed snapshot, or the one that the group was created with.
   */
  snapshot: SnapshotMeta;
  isInstalled = false;
  /** The position of each entry of `[firstIndex, lastIndex]`. */
  readonly index: EntryIndex;
  /**
   * The terms in the log, in ascending order. The first starts at `firstIndex`.
   */
  termRuns: readonly TermRun[] = [];
  hardState: HardState = INITIAL_HARD_STATE;
  conf: AppliedConf | undefined;
  encoded: Uint8Array | undefined;
  firstIndex: LogIndex;
  /** Index of the last entry, or `firstIndex - 1` if the log is empty. */
  lastIndex: LogIndex;
  /** Term of the entry before `firstIndex`. */
  prevTerm: Term;
  /** Damage found in the group's data when the log was opened, if any. */
  damage: RaftError | undefined;

  /** Creates the state of a new group. `live` counts its records. */
  constructor(
    incarnation: Pick<GroupCheckpoint, "group" | "id" | "born">,
    snapshot: SnapshotMeta,
    live: LiveBytes,
  ) {
    this.group = incarnation.group;
    this.id = incarnation.id;
    this.born = incarnation.born;
    this.index = new EntryIndex(live);
    this.snapshot = snapshot;
    this.firstIndex = snapshot.index + 1;
    this.lastIndex = snapshot.index;
    this.prevTerm = snapshot.term;
  }

  /** Replaces the bounds of the log. The caller updates `index`. */
  setBounds(bounds: LogBounds): void {
    this.firstIndex = bounds.firstIndex;
    this.lastIndex = bounds.lastIndex;
    this.prevTerm = bounds.prevTerm;
    this.termRuns = bounds.termRuns;
  }
}

/** The position of a frame, used to compute the positions of its records. */
export interface FrameSource {
  /** Number of the segment. */
  readonly segment: number;
  /** Offset of the frame in the file minus its offset in the buffer. */
  readonly shift: number;
  /** Sequence of the frame. */
  readonly frame: number;
}

/** The state of all groups of a log. */
export class GroupTable {
  /** Counts the live records per segment. */
  readonly live: LiveBytes = new LiveBytes();
  readonly #groups = new Map<GroupId, GroupState>();

  get(group: GroupId): GroupState | undefined {
    return this.#groups.get(group);
  }

  /** Returns all groups, ascending by id. */
  list(): GroupState[] {
    return [...this.#groups.values()].sort((a, b) => a.group - b.group);
  }

  /**
   * Applies a record.
   *
   * @throws {Error} If the record contradicts earlier records.
   */
  apply(record: RecordView, source: FrameSource): void {
    const { type, group } = record;
    if (type === RECORD.create) return this.#create(record, source.frame);
    if (isRunRecord(type)) {
      const place = locateRecord(record, source);
      return this.applyRun(type, group, readRunHead(record), place);
    }
    const state = this.#require(group);
    switch (type) {
      case RECORD.hardState:
        state.hardState = readHardState(record);
        return;
      case RECORD.conf:
        state.conf = readConf(record);
        state.encoded = undefined;
        return;
      case RECORD.snapshot:
        return install(state, readSnapshot(record));
      case RECORD.compact:
        return compact(state, readCompact(record));
      case RECORD.destroy:
        state.index.clear();
        this.#groups.delete(group);
        return;
      default:
        throw new Error(
          `Cannot apply a record: type ${type} is not allowed in a data frame`,
        );
    }
  }

  /**
   * Applies a record of entries. Takes only the header of the record, so that
   * it also works for index files, which do not contain the entries.
   *
   * @throws {Error} If the record contradicts earlier records.
   */
  applyRun(
    type: number,
    group: GroupId,
    head: EntryRun,
    place: RecordPlace,
  ): void {
    const state = this.#require(group);
    if (type === RECORD.relocate) moveRun(state, head, place);
    else appendRun(state, head, place);
  }

  /**
   * Loads a group from the checkpoint at the start of the log. The positions of
   * its entries are unknown until a later record relocates them.
   *
   * @throws {Error} If the record is malformed.
   */
  load(record: RecordView): void {
    requireCheckpoint(record);
    const checkpoint = readCheckpoint(record);
    const { group, firstIndex, lastIndex } = checkpoint;
    if (this.#groups.has(group)) {
      throw new Error(
        `Cannot load a checkpoint: it contains group ${group} twice`,
      );
    }
    const state = new GroupState(checkpoint, checkpoint.snapshot, this.live);
    state.isInstalled = checkpoint.isInstalled;
    state.hardState = checkpoint.hardState;
    state.conf = checkpoint.conf;
    state.setBounds(checkpoint);
    if (firstIndex <= lastIndex) state.index.push(firstIndex, NOWHERE);
    this.#groups.set(group, state);
  }

  /**
   * Compares a record of a checkpoint with the state of its group after all
   * earlier frames.
   *
   * @throws {Error} If they differ.
   */
  compare(record: RecordView): void {
    requireCheckpoint(record);
    const found = readCheckpointHead(record);
    const state = this.#require(record.group);
    const { term, vote, commit } = found.hardState;
    const isSameMember = state.id === found.id && state.born === found.born;
    const isSameLog = state.firstIndex === found.firstIndex &&
      state.lastIndex === found.lastIndex && state.prevTerm === found.prevTerm;
    const isSameHardState = state.hardState.term === term &&
      state.hardState.vote === vote && state.hardState.commit === commit;
    if (isSameMember && isSameLog && isSameHardState) return;
    throw new Error(
      `Cannot use a checkpoint: it has group ${found.group} with entries ${found.firstIndex} to ${found.lastIndex}, but the frames before it have entries ${state.firstIndex} to ${state.lastIndex}`,
    );
  }

  #require(group: GroupId): GroupState {
    const state = this.#groups.get(group);
    if (state !== undefined) return state;
    throw new Error(`Cannot apply a record: group ${group} does not exist`);
  }

  #create(record: RecordView, born: number): void {
    const { group } = record;
    const { id, snapshot } = readCreate(record);
    const known = this.#groups.get(group);
    if (known === undefined) {
      const incarnation = { group, id, born };
      this.#groups.set(group, new GroupState(incarnation, snapshot, this.live));
      return;
    }
    // A joining member writes a second create record once it learns its initial
    // configuration.
    if (known.id !== id || known.lastIndex > 0 || snapshot.index > 0) {
      throw new Error(`Cannot apply a record: group ${group} already exists`);
    }
    known.snapshot = snapshot;
    known.encoded = undefined;
  }
}

/** True if this version supports the record type. */
export function isKnownRecord(type: number): boolean {
  return type >= RECORD.create && type <= RECORD.relocate;
}

function requireCheckpoint(record: RecordView): void {
  if (record.type === RECORD.checkpoint) return;
  throw new Error(
    `Cannot read a checkpoint: it contains a record of type ${record.type}, which is not a checkpoint record`,
  );
}

function locateRecord(record: RecordView, source: FrameSource): RecordPlace {
  return {
    segment: source.segment,
    offset: record.start + source.shift,
    bytes: record.end - record.start,
    checksum: record.checksum,
  };
}

/**
 * Appends entries. They replace all entries from their first index on (H53).
 *
 * @throws {Error} If they do not fit the log.
 */
export function appendRun(
  state: GroupState,
  run: EntryRun,
  place: RecordPlace,
): void {
  state.setBounds(appendBounds(state, state.group, run));
  state.index.push(run.first, place);
}

/** Updates the position of existing entries. */
function moveRun(
  state: GroupState,
  { term, first, count }: EntryRun,
  place: RecordPlace,
): void {
  const through = first + count - 1;
  const isHeld = count > 0 && first >= state.firstIndex &&
    through <= state.lastIndex && termAt(state, first) === term &&
    termAt(state, through) === term;
  if (!isHeld) {
    throw new Error(
      `Cannot apply a record: entries ${first} to ${through} of term ${term} are not in the log of group ${state.group}`,
    );
  }
  state.index.move({ from: first, through }, state.lastIndex, place);
}

function install(state: GroupState, meta: SnapshotMeta): void {
  dropEntries(state, installBounds(state, state.group, meta));
  state.snapshot = meta;
  state.isInstalled = true;
  state.encoded = undefined;
}

function compact(
  state: GroupState,
  { through, term }: { readonly through: LogIndex; readonly term: Term },
): void {
  if (
    through < state.firstIndex || !holdsEntry(state, { index: through, term })
  ) {
    throw new Error(
      `Cannot apply a record: entry ${through} of term ${term} is not in the log of group ${state.group}`,
    );
  }
  dropEntries(state, compactBounds(state, through));
}

/** Drops a prefix of the log, or all of it, to match `bounds`. */
function dropEntries(state: GroupState, bounds: LogBounds): void {
  const { firstIndex, lastIndex } = bounds;
  if (firstIndex <= lastIndex) state.index.dropThrough(firstIndex - 1);
  else state.index.clear();
  state.setBounds(bounds);
}
