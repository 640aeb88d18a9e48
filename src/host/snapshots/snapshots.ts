/**
 * Coordinates the snapshots of one member: taking, sending, receiving and
 * restoring them, and compacting the log (thesis §5).
 *
 * @module
 */
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { Storage, StoredGroup } from "../../contracts/storage.ts";
import type { SnapshotTransfer } from "../../contracts/transport.ts";
import type { InstallSnapshot } from "../../core/message.ts";
import type { GroupId, LogIndex, SnapshotMeta } from "../../core/types.ts";
import { unlessAborted } from "../../util/aborts.ts";
import type { Clock } from "../../util/clock.ts";
import { PendingCall, PendingCalls, type Wait } from "../calls/pending_call.ts";
import type { MemberContext } from "../context/context.ts";
import { CHANGE } from "../context/shares.ts";
import { measured, paced, type PaceOptions } from "./chunk_streams.ts";
import { type LogSize, measureLog } from "../context/log_size.ts";
import { type AdmitSnapshot, SnapshotReceiver } from "./receiver.ts";
import { SnapshotSender } from "./sender.ts";
import { SnapshotTaker } from "./taker.ts";
import type { Problem } from "../../contracts/problems.ts";

/**
 * Trailing entries are dropped each time the log has grown by this fraction of its
 * size limit, because each compaction costs a flush.
 */
const TRIM_RATIO = 1 / 16;

/** What the storage contained when the member started. */
export interface Restored {
  /** The stored snapshot. The machine has already restored it. */
  readonly snapshot: SnapshotMeta;
  /** Size of the snapshot's data in bytes. */
  readonly snapshotBytes: number;
  readonly logSize: LogSize;
}

export class Snapshots {
  readonly #context: MemberContext;
  /** Takes snapshots of this member's machine. */
  readonly taker: SnapshotTaker;
  /** Created for the first snapshot that this member sends. */
  #sender: SnapshotSender | undefined;
  /** Created for the first snapshot that this member receives. */
  #receiver: SnapshotReceiver | undefined;
  /**
   * The newest durable snapshot. A received snapshot is stored here only after
   * the machine has restored it.
   */
  #newest: SnapshotMeta;
  /** Size of the data of `#newest` in bytes. */
  #newestBytes: number;
  readonly #purges = new PendingCalls<PendingCall<void>>();
  /** The log may be compacted up to this index if no transfer needs it. */
  #compactable: LogIndex;
  /** Trailing entries up to this index are dropped to meet a size limit. */
  #released: LogIndex = 0;
  /** The value of `#usedRatio` at the last call of `#trim`. */
  #trimmedRatio = 0;
  /** The log was compacted up to this index. */
  #compacted: LogIndex = 0;
  /** Aborts a running restore when the member stops. */
  readonly #stopping: AbortController = new AbortController();

  constructor(
    context: MemberContext,
    { snapshot, snapshotBytes }: Restored,
  ) {
    this.#context = context;
    this.#newest = snapshot;
    this.#newestBytes = snapshotBytes;
    // After a start, the sizes of the old entries are not known.
    this.#compactable = snapshot.index - context.settings.snapshots.trailing;
    this.taker = new SnapshotTaker(
      context,
      { index: snapshot.index, bytes: snapshotBytes },
      (meta, bytes) => this.#taken(meta, bytes),
    );
    context.share("logs", {
      // The limit applies both to the entries before the snapshot and to those
      // after it.
      ownLimit: 2 * context.settings.snapshots.bytes,
      measure: () => this.#measureLog(),
      shrink: (bytes, isForced) => {
        if (!isForced) context.inTurn(() => this.#shrinkLog(bytes));
      },
    });
  }

  /** Aborts when the member stops. */
  get signal(): AbortSignal {
    return this.#stopping.signal;
  }

  /** Index of the newest durable snapshot, or 0 if there is none. */
  get index(): LogIndex {
    return this.#newest.index;
  }

  /** Size of the newest durable snapshot in bytes. */
  get bytes(): number {
    return this.#newestBytes;
  }

  /** True while this member receives a snapshot. */
  get isReceiving(): boolean {
    return this.#receiver?.isBusy === true;
  }

  /** See {@linkcode SnapshotSender.isBlocked}. */
  get isBlocked(): boolean {
    return this.#sender?.isBlocked === true;
  }

  problems(): Problem[] {
    return this.#sender?.problems() ?? [];
  }

  /**
   * True after a received snapshot has replaced the core's log, until
   * {@linkcode installed}. This asks the core, because other work can run in the
   * same turn before {@linkcode install} is called.
   */
  get isInstalling(): boolean {
    return this.#context.core.termAt(this.#newest.index) === undefined;
  }

  /** Number of calls that wait for a snapshot, a captured state or a purge. */
  get pendingCount(): number {
    return this.taker.pendingCount + this.#purges.count;
  }

  /**
   * Takes a snapshot, compacts the whole log before it, and then calls `drop`.
   * No entries are kept for slow followers or for transfers of older snapshots.
   */
  async purge(wait: Wait, drop: () => Promise<void>): Promise<void> {
    const index = await this.taker.request(wait);
    await this.runPurgeStep(wait, async () => {
      this.#sender?.cancelBefore(index);
      this.#compactable = Math.max(this.#compactable, index);
      this.#compact();
      if (this.#compacted >= index) return await drop();
      const message = "Cannot purge: the member is installing a snapshot";
      throw new RaftError("overloaded", message);
    });
  }

  /** Starts `step` in a turn. Waits for it until the deadline or the member's stop. */
  async runPurgeStep(wait: Wait, step: () => Promise<void>): Promise<void> {
    this.#stopping.signal.throwIfAborted();
    await new Promise<void>((resolve, reject) => {
      const call = new PendingCall(wait, resolve, reject);
      this.#purges.add(call);
      this.#context.inTurn(() =>
        step().then(
          () => this.#purges.resolve(call, undefined),
          (error) => this.#purges.reject(call, error),
        )
      );
    });
  }

  /** Sends a snapshot to a member at the core's request. */
  send(message: InstallSnapshot): void {
    this.#sender ??= new SnapshotSender(this.#context, this.taker);
    this.#sender.send(message);
  }

  /**
   * Receives a snapshot. Resolves when the machine has the snapshot's state.
   * Called outside of turns.
   *
   * @throws {RaftError} If the snapshot was not installed.
   */
  receive(transfer: SnapshotTransfer, admit: AdmitSnapshot): Promise<void> {
    const { signal } = this.#stopping;
    if (signal.aborted) return Promise.reject(signal.reason);
    this.#receiver ??= new SnapshotReceiver(this.#context, this.taker);
    return this.#receiver.receive(transfer, admit);
  }

  /**
   * Called when a snapshot replaces the core's log. Pauses the applier, because
   * no more entries may be applied to the old state.
   */
  install({ index }: SnapshotMeta): Promise<void> {
    this.#context.logSize.reset(index);
    return this.#context.applier.hold();
  }

  /**
   * Restores the machine. Called when the replacement of the log is durable.
   *
   * @param idle The result of {@linkcode install}.
   * @returns The size of the snapshot's data, for {@linkcode installed}.
   */
  async restore({ index }: SnapshotMeta, idle: Promise<void>): Promise<number> {
    const { announcer, clock, engine, group, runner } = this.#context;
    const { signal } = this.#stopping;
    await unlessAborted(idle, signal);
    const pace = { announcer, clock, signal };
    return await restoreStored(runner, engine.storage, { group, index }, pace);
  }

  /** Called within a turn when the machine has restored a received snapshot. */
  installed(meta: SnapshotMeta, bytes: number): void {
    this.taker.installed(meta.index, bytes);
    this.#stored(meta, bytes);
    this.#compacted = Math.max(this.#compacted, meta.index);
    this.#context.applier.release();
    this.#receiver?.installed();
  }

  tick(now: number): void {
    if (this.#usedRatio >= this.#trimmedRatio + TRIM_RATIO) this.#trim();
    this.#sender?.tick(this.#compactable, Math.min(this.index, this.#released));
    this.#receiver?.tick();
    this.#compact();
    this.taker.tick(now);
    this.#purges.expire(
      now,
      () => new RaftError("timeout", "Cannot purge: the deadline has passed"),
    );
  }

  /** Called when the leader changed or was lost. */
  leaderChanged(): void {
    this.#sender?.leaderChanged();
  }

  /** Rejects all calls and cancels all transfers because the member is stopping. */
  stop(): void {
    const error = this.#context.stopError();
    this.#stopping.abort(error);
    this.taker.stop();
    this.#purges.stop(() => error);
    this.#sender?.stop(error.message);
    this.#receiver?.stop(error);
  }

  /**
   * Returns the size of the committed log in excess of the snapshot's size.
   * Only this excess counts, because a new snapshot for a smaller log would
   * write more than it frees.
   */
  #measureLog(): number {
    const { core, logSize, settings } = this.#context;
    const { index } = this;
    let bytes = logSize.bytes - logSize.bytesAfter(core.commitIndex);
    if (logSize.assumedIndex > 0) {
      // After a start, only the replayed entries have a known size. Assume that
      // the entries before the snapshot are as large as the limits allow.
      const hasTrailing = index > 0 && core.termAt(index - 1) !== undefined;
      const trailing = hasTrailing ? this.bytes + settings.snapshots.bytes : 0;
      bytes = Math.max(bytes, trailing + this.taker.uncoveredBytes);
    }
    return Math.max(0, bytes - this.bytes);
  }

  /** Drops trailing entries, and takes a snapshot if that is not enough. */
  #shrinkLog(maxBytes: number): void {
    if (this.isInstalling || this.#measureLog() <= maxBytes) return;
    const { core: { commitIndex }, logSize } = this.#context;
    // Keep only a quarter, so that the next snapshot is not due at once.
    this.#released = Math.max(
      logSize.assumedIndex,
      logSize.indexBefore(commitIndex, maxBytes / 4),
    );
    this.#trim();
    this.#compact();
    const uncovered = Math.max(
      this.taker.uncoveredBytes,
      logSize.bytesAfter(this.index) - logSize.bytesAfter(commitIndex),
    );
    if (uncovered > this.bytes + maxBytes) this.taker.cover(commitIndex);
  }

  #taken(meta: SnapshotMeta, bytes: number): void {
    this.#stored(meta, bytes);
    this.#sender?.snapshotTaken();
    this.#context.core.compact(meta, 0);
    this.#compact();
    this.#context.announcer.snapshotStored(meta, "taken");
  }

  #stored(meta: SnapshotMeta, bytes: number): void {
    this.#newest = meta;
    this.#newestBytes = bytes;
    this.#trim();
  }

  /** The size limit of the whole log, at which the next snapshot is due. */
  get #maxLogBytes(): number {
    return Math.max(this.#context.settings.snapshots.bytes, this.bytes);
  }

  /** The part of the log's size limit that the entries after the snapshot use. */
  get #usedRatio(): number {
    return this.taker.uncoveredBytes / this.#maxLogBytes;
  }

  /**
   * Decides up to which index the log may be compacted. The trailing entries are
   * limited by count, and get only the space that newer entries leave: a follower
   * that is further behind catches up faster with the snapshot.
   */
  #trim(): void {
    const { logSize, settings } = this.#context;
    const { index } = this;
    const { bytes, trailing } = settings.snapshots;
    const ratio = this.#trimmedRatio = this.#usedRatio;
    const excess = Math.max(
      logSize.indexBefore(index, Math.max(0, 1 - ratio) * this.#maxLogBytes),
      // The entries from before a start may be larger than assumed.
      this.taker.uncoveredBytes < bytes / 4 ? 0 : logSize.assumedIndex,
    );
    this.#released = Math.max(this.#released, Math.min(index, excess));
    this.#compactable = Math.max(
      this.#compactable,
      index - trailing,
      Math.min(index, this.#released),
    );
  }

  /**
   * Compacts the log after a snapshot is durable (H54). Keeps the newest
   * entries for slow followers. While a snapshot is being sent, also keeps the
   * entries after it, because the receiver needs them next (H66).
   */
  #compact(): void {
    const { core, engine: { storage }, group, tasks } = this.#context;
    const through = Math.min(
      this.#compactable,
      this.#sender?.pinnedIndex ?? Infinity,
    );
    const isNew = this.#newest.index > 0 && !this.isInstalling;
    if (!isNew || through <= this.#compacted) return;
    this.#compacted = through;
    core.compact(this.#newest, through);
    this.#context.logSize.compacted(through);
    this.#context.shares.mark(CHANGE.log);
    tasks.start(
      storage.compact(group, through),
      (error) => {
        if (!isRaftError(error, "unsupported")) this.#context.fail(error);
      },
    );
  }
}

/**
 * Restores a machine when its member starts, if there is a snapshot.
 *
 * @throws {RaftError} `corrupt` if the storage cannot return the snapshot that
 * `stored` describes.
 */
export async function restoreMachine(
  runner: MemberContext["runner"],
  storage: Pick<Storage, "read" | "snapshotReader">,
  stored: StoredGroup,
  clock: Clock,
): Promise<Restored> {
  const { group, snapshot } = stored;
  const { index } = snapshot;
  // A start cannot be aborted, but other groups of the host may be running.
  const pace = { clock, signal: new AbortController().signal };
  const snapshotBytes = index === 0
    ? 0
    : await restoreStored(runner, storage, { group, index }, pace);
  return {
    snapshot,
    snapshotBytes,
    logSize: await measureLog(storage, stored),
  };
}

/**
 * Restores a machine from the stored snapshot of its group.
 *
 * @param pace Limits the speed, so that turns can run in between, and reports
 * the progress if it has an `announcer`. If `pace.signal` aborts,
 * the call rejects, even if the machine never finishes.
 * @returns The size of the snapshot's data in bytes.
 * @throws {RaftError} `corrupt` if the stored snapshot has a different index.
 */
export async function restoreStored(
  runner: MemberContext["runner"],
  storage: Pick<Storage, "snapshotReader">,
  { group, index }: { readonly group: GroupId; readonly index: LogIndex },
  pace: PaceOptions & Partial<Pick<MemberContext, "announcer">>,
): Promise<number> {
  const reader = await storage.snapshotReader(group);
  try {
    if (reader?.meta.index !== index) {
      throw new RaftError(
        "corrupt",
        `Cannot restore the snapshot at index ${index} of group ${group}: the storage has no snapshot at this index. Newest stored snapshot: ${
          reader?.meta.index ?? "none"
        }`,
      );
    }
    const { bytes: total, meta } = reader;
    const chunks = paced(reader.chunks(), pace);
    // Only witnesses have empty snapshots, because they store no state.
    if (total === 0) runner.skipTo(index);
    else {
      const start = { kind: "restoring", index, id: null } as const;
      const { announcer, clock } = pace;
      const source = announcer === undefined
        ? chunks
        : measured(chunks, { ...start, bytes: 0, total }, { announcer, clock });
      await unlessAborted(runner.restore(meta, source), pace.signal);
    }
    return total;
  } finally {
    reader?.release?.();
  }
}
