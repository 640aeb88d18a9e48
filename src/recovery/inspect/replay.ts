/**
 * Rebuilds the log of each group from the intact records of a damaged
 * directory.
 *
 * Damage leaves a gap whose records could have belonged to any group, so each
 * group decides separately whether its records after the gap continue those
 * before it. This rests on the Log Matching Property (thesis §3.5): an index
 * and a term identify an entry and all entries before it.
 *
 * @module
 */
import {
  type GroupCheckpoint,
  readCheckpoint,
} from "../../../storage/wal/checkpoint.ts";
import type { RecordPlace } from "../../../storage/wal/entry_index.ts";
import { RECORD } from "../../../storage/wal/format.ts";
import { appendRun, GroupState } from "../../../storage/wal/groups.ts";
import { LiveBytes } from "../../../storage/wal/live_bytes.ts";
import {
  readCompact,
  readConf,
  readCreate,
  readHardState,
  readRunHead,
  readSnapshot,
  type RecordView,
} from "../../../storage/wal/records.ts";
import { allMembers } from "../../core/tracker.ts";
import {
  type AppliedConf,
  type ConfState,
  EMPTY_CONF,
  type GroupId,
  type HardState,
  INITIAL_HARD_STATE,
  type LogIndex,
  type MemberId,
  type SnapshotMeta,
  type Term,
} from "../../core/types.ts";

/** The position of a record, and the sequence of its frame. */
export interface FramedPlace extends RecordPlace {
  readonly frame: number;
}

/** Consecutive entries of one term. */
interface TermRange {
  readonly term: Term;
  readonly first: LogIndex;
  last: LogIndex;
}

/** Entries that the log contains, whether or not their data is intact. */
interface Span extends TermRange {
  /** False if lost records may have replaced the entries before this span. */
  readonly isLinked: boolean;
}

/** Entries whose data is intact. */
interface IntactRun extends TermRange {
  readonly place: FramedPlace;
}

/** Receives the intact records of a log in order, and the gaps between them. */
export class LogReplay {
  readonly #groups = new Map<GroupId, GroupReplay>();
  #nextFrame = 1;
  /** The sequences of the two latest frames that are damaged or missing. */
  #lostFrames: number[] = [];

  /** The groups that were not destroyed, in ascending order. */
  get groups(): readonly GroupReplay[] {
    return [...this.#groups.values()].sort((a, b) => a.group - b.group);
  }

  /** Notes that records may be lost at this place. */
  gap(): void {
    for (const group of this.#groups.values()) group.gap();
  }

  /** Notes that the frames between the last intact one and this one are lost. */
  skipTo(frame: number): void {
    const skipped = [frame - 2, frame - 1]
      .filter((one) => one >= this.#nextFrame);
    this.#lostFrames = [...this.#lostFrames, ...skipped].slice(-2);
    this.#nextFrame = Math.max(this.#nextFrame, frame + 1);
  }

  /**
   * Counts the lost frames that may have held entries beyond a group's `knownIndex`.
   * Such entries leave no hole in its log. 2 stands for any larger number too.
   */
  countLostAfter(group: GroupReplay | undefined): number {
    const endFrame = group?.endFrame ?? 0;
    return this.#lostFrames.filter((frame) => frame >= endFrame).length;
  }

  /** Adds the next intact record. */
  add(record: RecordView, place: FramedPlace): void {
    const { group, type } = record;
    if (type === RECORD.destroy) {
      this.#groups.delete(group);
      return;
    }
    const known = this.#groups.get(group);
    const replay = known?.accepts(record) ? known : new GroupReplay(group);
    this.#groups.set(group, replay);
    replay.add(record, place);
  }
}

/** What the intact records say about one group. */
class GroupReplay {
  readonly group: GroupId;
  /** `undefined` if every record containing the member id is lost. */
  id: MemberId | undefined;
  /** The latest frame with a record that shows where the log ends. */
  endFrame = 0;
  /** The initial configuration, as a snapshot at index 0. */
  #initial: SnapshotMeta | undefined;
  #hardState: HardState = INITIAL_HARD_STATE;
  #conf: AppliedConf | undefined;
  /** The entries before this index were compacted. */
  #firstIndex: LogIndex = 1;
  /** The terms of the log, ascending. There may be holes between the spans. */
  #spans: Span[] = [];
  #intact: IntactRun[] = [];
  /** The newest commit index that certainly refers to the entries in `#spans`. */
  #commit: LogIndex = 0;
  /** True after a gap, until a record re-establishes the end of the log. */
  #isAfterGap = false;
  /** The members of all configurations so far. */
  readonly #members = new Set<MemberId>();

  constructor(group: GroupId) {
    this.group = group;
  }

  /** The highest index that an intact record mentions. */
  get knownIndex(): LogIndex {
    return Math.max(this.#spans.at(-1)?.last ?? 0, this.#hardState.commit);
  }

  /** See {@linkcode LogReplay.gap}. */
  gap(): void {
    this.#isAfterGap = true;
  }

  /**
   * Returns false if the record belongs to a later group with the same id. The
   * record that destroyed this group may be lost.
   */
  accepts(record: RecordView): boolean {
    // A joining member writes a second record when it learns its configuration.
    if (record.type === RECORD.create) return this.#spans.length === 0;
    if (record.type !== RECORD.entries || !this.#isAfterGap) return true;
    const { first, term } = readRunHead(record);
    return first > this.#commit && term >= (this.#termAt(first - 1) ?? 0);
  }

  /** Adds the next intact record of this group. */
  add(record: RecordView, place: FramedPlace): void {
    if (record.type === RECORD.entries || record.type === RECORD.checkpoint) {
      this.endFrame = place.frame;
    }
    switch (record.type) {
      case RECORD.create: {
        const { id, snapshot } = readCreate(record);
        this.id = id;
        return this.#noteSnapshot(snapshot);
      }
      case RECORD.hardState:
        return this.#noteHardState(readHardState(record));
      case RECORD.conf:
        this.#conf = readConf(record);
        return this.#noteMembers(this.#conf.conf);
      case RECORD.snapshot:
        return this.#install(readSnapshot(record));
      case RECORD.compact:
        this.#firstIndex = readCompact(record).through + 1;
        return;
      case RECORD.checkpoint:
        return this.#load(readCheckpoint(record));
      case RECORD.entries:
      case RECORD.relocate: {
        const { count, first, term } = readRunHead(record);
        const run = { term, first, last: first + count - 1 };
        if (record.type === RECORD.entries) this.#append(run);
        this.#intact.push({ ...run, place });
      }
    }
  }

  /**
   * Returns the longest log without holes that continues the newest intact
   * snapshot. Returns `undefined` if there is neither such a snapshot nor the
   * initial configuration.
   */
  finish(
    id: MemberId,
    stored: SnapshotMeta | undefined,
  ): GroupState | undefined {
    const snapshot = stored ?? this.#initial;
    if (snapshot === undefined) return undefined;
    this.#noteMembers(snapshot.conf);
    const incarnation = { group: this.group, id, born: 0 };
    const state = new GroupState(incarnation, snapshot, new LiveBytes());
    const intact = this.#intact.toSorted((a, b) => a.first - b.first);
    for (const span of this.#spansAfter(snapshot, id)) {
      for (const { first, last, place, term } of intact) {
        const next = state.lastIndex + 1;
        const count = Math.min(last, span.last) - state.lastIndex;
        if (term !== span.term || first > next || count <= 0) continue;
        appendRun(state, { term, first: next, count }, place);
      }
      if (state.lastIndex < span.last) break;
    }
    const { term, vote } = this.#hardState;
    const lastTerm = state.termRuns.at(-1)?.term ?? snapshot.term;
    const commit = Math.min(this.#commit, state.lastIndex);
    state.hardState = {
      term: Math.max(term, lastTerm),
      vote: term < lastTerm ? null : vote,
      commit: Math.max(commit, snapshot.index),
    };
    state.conf = this.#conf;
    return state;
  }

  /** Returns each intact entries record as a separate log, in order. */
  fragments(): GroupState[] {
    const incarnation = { group: this.group, id: 0, born: 0 };
    return this.#intact.toSorted((a, b) => a.first - b.first).map((run) => {
      const { first, last, place, term } = run;
      const before = { index: first - 1, term: 0, conf: EMPTY_CONF };
      const state = new GroupState(incarnation, before, new LiveBytes());
      appendRun(state, { term, first, count: last + 1 - first }, place);
      return state;
    });
  }

  /** Yields the spans that certainly belong to the same log as the snapshot. */
  *#spansAfter(snapshot: SnapshotMeta, id: MemberId): Generator<Span> {
    if (snapshot.index < this.#firstIndex - 1) return;
    // Entries can be overwritten only if there is another member.
    const isOnlyMember = this.#members.size === 1 && this.#members.has(id);
    let { index, term } = snapshot;
    let isKnown = index === 0 || this.#termAt(index) === term;
    for (const span of this.#spans) {
      if (span.last <= index) continue;
      if (span.first > index + 1 || span.term < term) return;
      // Committed entries cannot conflict with a snapshot, which is also
      // committed.
      const isCommitted = index === snapshot.index &&
        index < this.#hardState.commit;
      const follows = span.term === term || isOnlyMember || isCommitted ||
        isKnown && span.isLinked;
      if (!follows) return;
      yield span;
      [index, term, isKnown] = [span.last, span.term, true];
    }
  }

  #termAt(index: LogIndex): Term | undefined {
    const span = this.#spans.findLast(({ first }) => first <= index);
    return span !== undefined && index <= span.last ? span.term : undefined;
  }

  /** Appends entries. They replace all entries from their first index on. */
  #append(run: TermRange): void {
    const { first, term } = run;
    if (first <= (this.#spans.at(-1)?.last ?? 0)) {
      this.#spans = cutBefore(this.#spans, first);
      this.#intact = cutBefore(this.#intact, first);
    }
    const previous = this.#spans.at(-1);
    const isNext = first === (previous?.last ?? 0) + 1;
    // A committed entry is never replaced, not even by lost records.
    const isLinked = isNext && (!this.#isAfterGap || first - 1 <= this.#commit);
    this.#isAfterGap = false;
    if (isNext && previous?.term === term) previous.last = run.last;
    else this.#spans.push({ ...run, isLinked });
  }

  /**
   * Installs a snapshot. Later entries are kept only if the log contains the
   * snapshot's last entry.
   */
  #install(snapshot: SnapshotMeta): void {
    const { index, term } = snapshot;
    this.#noteSnapshot(snapshot);
    this.#firstIndex = index + 1;
    if (this.#termAt(index) === term) return;
    this.#spans = [{ term, first: index, last: index, isLinked: true }];
  }

  /** A checkpoint describes the whole log, so it closes all earlier gaps. */
  #load(checkpoint: GroupCheckpoint): void {
    const { born, conf, firstIndex, lastIndex, termRuns } = checkpoint;
    // Older records belong to a destroyed group with the same id.
    if ((this.#intact[0]?.place.frame ?? born) < born) {
      this.#intact = this.#intact.filter(({ place }) => place.frame >= born);
    }
    const before = { term: checkpoint.prevTerm, firstIndex: firstIndex - 1 };
    this.#spans = [before, ...termRuns].map((run, at) => ({
      term: run.term,
      first: run.firstIndex,
      last: (termRuns[at]?.firstIndex ?? lastIndex + 1) - 1,
      isLinked: true,
    })).filter(({ last }) => last > 0);
    this.#isAfterGap = false;
    this.id = checkpoint.id;
    this.#firstIndex = firstIndex;
    this.#conf = conf;
    if (conf !== undefined) this.#noteMembers(conf.conf);
    this.#noteSnapshot(checkpoint.snapshot);
    this.#noteHardState(checkpoint.hardState);
  }

  #noteHardState(hardState: HardState): void {
    this.#hardState = hardState;
    if (this.#isAfterGap) return;
    if (this.#spans.every(({ isLinked }) => isLinked)) {
      this.#commit = hardState.commit;
    }
  }

  #noteSnapshot(snapshot: SnapshotMeta): void {
    if (snapshot.index === 0) this.#initial = snapshot;
    this.#noteMembers(snapshot.conf);
  }

  #noteMembers(conf: ConfState): void {
    for (const id of allMembers(conf)) this.#members.add(id);
  }
}

/** Removes the entries from `index` on. */
function cutBefore<R extends TermRange>(
  runs: readonly R[],
  index: LogIndex,
): R[] {
  return runs.filter(({ first }) => first < index)
    .map((run) => run.last < index ? run : { ...run, last: index - 1 });
}
