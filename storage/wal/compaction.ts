/**
 * Frees disk space by deleting the oldest segment once no group needs its
 * entries. If the log grows too large, the compactor first relocates that
 * segment's live entries to the end of the log.
 *
 * The log can grow to two full segments or to four times the size of its live
 * records, whichever is larger. Checkpoints do not count. The limit is soft,
 * because writes continue between checks and during relocation. At most one
 * byte is copied for every three written.
 *
 * The compactor works in the background, one step at a time. It deletes a
 * segment only if:
 * - the records that made the segment obsolete are durable,
 * - the next segment begins with a checkpoint, and
 * - no read of the segment is in progress.
 *
 * Segments are deleted oldest first, with a directory sync after each, so a
 * crash never leaves a gap.
 *
 * @module
 */
import type { GroupId } from "../../src/core/types.ts";
import type { StorageDamage } from "../../src/contracts/storage.ts";
import { removeIfExists } from "./durable_file.ts";
import { failed, isOutOfHandles } from "../common/errors.ts";
import type { GroupTable } from "./groups.ts";
import type { SealedSegments } from "./sealed_segments.ts";
import type { LogObserver } from "./log_tail.ts";
import type { LogWriter } from "./log_writer.ts";
import type { ReadSource } from "./reader.ts";
import { relocate, type RelocationOptions } from "./relocation.ts";
import {
  indexPath,
  type SealedSegment,
  type Segment,
  segmentPath,
} from "./segment.ts";

/** Maximum size of the log, as a multiple of its live bytes. */
const MAX_SPACE_AMPLIFICATION = 4;
/** The log may always grow to the size of this many full segments. */
const MIN_SEGMENTS = 2;

/** Options of {@linkcode Compactor}. */
export interface CompactorOptions extends Pick<RelocationOptions, "compact"> {
  readonly source: ReadSource;
  readonly groups: GroupTable;
  readonly segments: SealedSegments;
  readonly writer: LogWriter;
  /** Size of a full segment. */
  readonly segmentBytes: number;
  /** Number of obsolete segments to keep. */
  readonly retainSegments: number;
  /**
   * Called if unreadable live entries block the deletion of a segment and all
   * newer ones, so that the log keeps growing. Called once per affected group,
   * and again whenever a segment is sealed.
   */
  readonly onDamage: (damage: StorageDamage) => void;
}

/** Deletes obsolete segments in the background. */
export class Compactor implements LogObserver {
  readonly #options: CompactorOptions;
  /** The running background work, if any. Never rejects. */
  #loop: Promise<void> | undefined;
  /** True if something changed since the current pass began. */
  #isNudged = false;
  #isStopping = false;
  /** True once a segment was sealed, which writes a checkpoint to the next. */
  #hasSealed = false;
  /** Segments up to this one are emptied and deleted, however small the log is. */
  #purged = 0;
  /**
   * A segment whose entries could not be read. The compactor skips it until
   * another segment is full.
   */
  #unreadable: number | undefined;
  /**
   * For each group, the last segment that was passed to `onDamage`. Cleared when
   * another segment is full, so that the reports are repeated.
   */
  readonly #reported = new Map<GroupId, number>();

  /**
   * Creates a compactor. It does nothing until `nudge` or `sealed` is called.
   */
  constructor(options: CompactorOptions) {
    this.#options = options;
  }

  /** Registers a full segment and checks if the log is now too large. */
  sealed(segment: Segment): void {
    const { sequence, headerBytes, base, end } = segment;
    const hasCheckpoint = base > headerBytes;
    this.#options.segments.add({ sequence, hasCheckpoint, base, end });
    this.#hasSealed = true;
    // Try again: the unreadable segment may be readable now.
    this.#unreadable = undefined;
    this.#reported.clear();
    this.nudge();
  }

  /** Starts a compaction pass, or queues one if a pass is running. */
  nudge(): void {
    this.#isNudged = true;
    if (this.#isStopping) return;
    this.#loop ??= this.#run();
  }

  /**
   * Deletes all sealed segments, after relocating their live entries.
   *
   * @throws {RaftError} `storageFailed` if a segment remains.
   */
  async purge(): Promise<void> {
    const { segments, source, writer } = this.#options;
    const through = this.#purged = segments.sealed.at(-1)?.sequence ?? 0;
    this.nudge();
    for (;;) {
      await this.#loop;
      const oldest = segments.sealed[0]?.sequence ?? Infinity;
      if (oldest > through) return;
      if (segments.isHeld(oldest)) await segments.untilReleased();
      else if (this.#loop === undefined) {
        const action = `purge "${segmentPath(source.directory, oldest)}"`;
        throw writer.failure ?? failed(action, "it cannot be read or deleted");
      }
    }
  }

  /** Stops after the current step. Never rejects. */
  async close(): Promise<void> {
    this.#isStopping = true;
    await this.#loop;
  }

  async #run(): Promise<void> {
    // Return to the caller before doing any work.
    await Promise.resolve();
    while (this.#isNudged && !this.#isStopping) {
      this.#isNudged = false;
      while (await this.#step());
    }
    this.#loop = undefined;
  }

  /**
   * Deletes or empties one segment. Returns true if another step may follow.
   */
  async #step(): Promise<boolean> {
    const { writer } = this.#options;
    if (this.#isStopping || writer.failure !== undefined) return false;
    return await this.#freeOldest() || await this.#emptyOldest();
  }

  async #freeOldest(): Promise<boolean> {
    const { segments, retainSegments, writer } = this.#options;
    const [oldest] = segments.sealed;
    if (oldest === undefined) return false;
    const retained = oldest.sequence > this.#purged ? retainSegments : 0;
    const isDead = this.#countDead() > retained && this.#canDelete(0);
    if (!isDead || segments.isHeld(oldest.sequence)) return false;
    try {
      // The record that made the segment obsolete may not be durable yet.
      await writer.flushed();
    } catch {
      return false;
    }
    return await this.#remove(oldest);
  }

  /** Deletes a segment durably. Returns false if that failed. */
  async #remove({ sequence }: SealedSegment): Promise<boolean> {
    const { segments, source, writer } = this.#options;
    const { fileSystem, directory } = source;
    const path = segmentPath(directory, sequence);
    try {
      await removeIfExists(fileSystem, path);
      await removeIfExists(fileSystem, indexPath(path));
    } catch {
      // A leftover file does no harm. The next pass tries again.
      return false;
    }
    try {
      await fileSystem.syncDirectory(directory);
    } catch (error) {
      if (isOutOfHandles(error)) return false;
      // It is unknown whether the removal is durable, so the disk is no longer
      // reliable (H44).
      writer.fail(failed(`remove "${path}"`, error));
      return false;
    }
    segments.dropOldest();
    return true;
  }

  /**
   * If the log is too large or is being purged, relocates the live entries of
   * the oldest segment that has any. Returns true if none remain in it.
   */
  async #emptyOldest(): Promise<boolean> {
    const { compact, groups, segments, source, writer } = this.#options;
    const at = this.#countDead();
    const oldest = segments.sealed[at];
    if (oldest === undefined || !this.#canDelete(at)) return false;
    const { sequence } = oldest;
    if (sequence > this.#purged && !this.#isTooLarge(at)) return false;
    if (sequence === this.#unreadable) return false;
    const isStopping = () => this.#isStopping;
    const onDamage = (damage: StorageDamage) => {
      this.#unreadable = sequence;
      if (this.#reported.get(damage.group) === sequence) return;
      this.#reported.set(damage.group, sequence);
      this.#options.onDamage(damage);
    };
    try {
      await relocate(sequence, {
        ...{ source, groups, writer, isStopping },
        ...{ compact, onDamage },
      });
    } catch {
      // The error may be transient, such as running out of file handles.
      this.#unreadable = sequence;
      return false;
    }
    return groups.live.recordsIn(sequence) === 0;
  }

  /** Counts the segments before the first one that holds live records. */
  #countDead(): number {
    const { groups, segments } = this.#options;
    const { sealed } = segments;
    const living = sealed.findIndex(({ sequence }) =>
      groups.live.recordsIn(sequence) > 0
    );
    return living < 0 ? sealed.length : living;
  }

  /**
   * True if the segments up to position `at` may be deleted. The segment after
   * them must have a checkpoint.
   */
  #canDelete(at: number): boolean {
    const { segments, writer } = this.#options;
    const next = segments.sealed[at + 1];
    // During a rotation, the writer is already one segment further.
    return next?.hasCheckpoint ?? (this.#hasSealed || writer.hasCheckpoint);
  }

  /**
   * True if the log exceeds its maximum size. The segments before position
   * `from` do not count.
   */
  #isTooLarge(from: number): boolean {
    const { groups, segments, segmentBytes, writer } = this.#options;
    let bytes = writer.activeBytes;
    for (const { base, end } of segments.sealed.slice(from)) {
      bytes += end - base;
    }
    const limit = Math.max(
      MAX_SPACE_AMPLIFICATION * groups.live.bytes,
      MIN_SEGMENTS * segmentBytes,
    );
    return bytes > limit;
  }
}
