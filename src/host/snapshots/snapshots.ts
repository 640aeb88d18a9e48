/**
 * Coordinates the snapshots of one member: taking, sending, receiving and
 * restoring them, and compacting the log (thesis §5).
 *
 * @module
 */
import { unlessAborted } from "../../util/aborts.ts";
import type { InstallSnapshot } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type {
  Entry,
  GroupId,
  LogIndex,
  MemberId,
  SnapshotMeta,
} from "../../core/types.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { MachineRunner } from "../../rsm/machine_runner.ts";
import type { SnapshotSource } from "../../contracts/state_machine.ts";
import type { Storage, StoredGroup } from "../../contracts/storage.ts";
import type { SnapshotTransfer } from "../../contracts/transport.ts";
import type { StopError } from "../calls/pending_call.ts";
import type { Applier } from "../engine/io.ts";
import type { Tasks } from "../../util/tasks.ts";
import {
  type BulkLane,
  measured,
  type MeasureOptions,
  paced,
  type PaceOptions,
  type SnapshotProgress,
} from "../engine/bulk.ts";
import type { Clock } from "../../util/clock.ts";
import type { SnapshotSettings } from "../options.ts";
import { type LogSize, measureLog } from "./log_size.ts";
import { type Admission, SnapshotReceiver } from "./receiver.ts";
import { SnapshotSender, type SnapshotSenderOptions } from "./sender.ts";
import {
  type Capture,
  SnapshotTaker,
  type SnapshotTakerOptions,
} from "./taker.ts";

/** The part of the machine's runner that captures and restores state. */
type SnapshotRunner = Pick<
  MachineRunner<unknown, unknown, unknown, unknown>,
  | "appliedIndex"
  | "checks"
  | "isReplaying"
  | "lacksCommands"
  | "restore"
  | "skipTo"
  | "snapshot"
>;

/** What the storage contained when the member started. */
export interface Restored {
  /** The stored snapshot. The machine has already restored it. */
  readonly snapshot: SnapshotMeta;
  /** Size of the snapshot's data in bytes. */
  readonly snapshotBytes: number;
  readonly logSize: LogSize;
}

/** Dependencies of {@linkcode Snapshots}. */
export interface SnapshotsOptions
  extends
    Pick<MeasureOptions, "onProgress">,
    Pick<SnapshotSenderOptions, "successor"> {
  readonly group: GroupId;
  readonly node: MemberId;
  readonly core: RawNode;
  readonly runner: SnapshotRunner;
  readonly applier: Pick<Applier<never>, "hold" | "isBusy" | "release">;
  readonly clock: Clock;
  readonly lane: BulkLane;
  readonly storage: Storage;
  readonly tasks: Tasks;
  readonly settings: SnapshotSettings;
  readonly electionMs: number;
  readonly restored: Restored;
  readonly addressOf: (id: MemberId) => string | undefined;
  /**
   * Called when a snapshot is durable. A received snapshot is already restored
   * at that time (H75).
   */
  readonly onSnapshot: (meta: SnapshotMeta, kind: SnapshotKind) => void;
  /** Called if a snapshot could not be taken or read. The member continues. */
  readonly onProblem: (index: LogIndex, error: RaftError) => void;
  /** Called if the storage or the machine failed permanently. */
  readonly onFailure: (error: unknown) => void;
  /** Runs `work` in the host's next turn. */
  readonly inTurn: (work: () => void) => void;
}

/** `taken`: made by this member. `installed`: received from a leader. */
export type SnapshotKind = "taken" | "installed";

/** A witness stores no state, so the data of its snapshots is empty. */
const NO_STATE: SnapshotSource = {
  async *chunks(): AsyncGenerator<Uint8Array, void, undefined> {},
};

/** The snapshots of one member. */
export class Snapshots {
  readonly #options:
    & SnapshotsOptions
    & SnapshotTakerOptions
    & SnapshotSenderOptions;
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
  /** Why the last snapshot failed, or `null` if it succeeded. */
  #problem: string | null = null;
  #progress: SnapshotProgress | null = null;
  readonly #logSize: LogSize;
  /** The log may be compacted up to this index if no transfer needs it. */
  #compactable: LogIndex;
  /** The log was compacted up to this index. */
  #compacted: LogIndex = 0;
  /**
   * True after a received snapshot has replaced the log, until the machine is
   * restored.
   */
  #isInstalling = false;
  /** Aborts a running restore when the member stops. */
  readonly #stopping: AbortController = new AbortController();

  constructor(options: SnapshotsOptions) {
    const { logSize, snapshot, snapshotBytes } = options.restored;
    this.#newest = snapshot;
    this.#newestBytes = snapshotBytes;
    this.#logSize = logSize;
    this.#options = {
      ...options,
      index: snapshot.index,
      snapshotBytes,
      capture: () => this.#capture(),
      onTaken: (meta, bytes) => this.#taken(meta, bytes),
      onUnreadable: (meta, error) => this.#unreadable(meta, error),
      onProgress: (progress) => {
        this.#progress = progress;
        options.onProgress(progress);
      },
      onProblem: (index, error) => {
        this.#problem = error.message;
        options.onProblem(index, error);
      },
    };
    // After a start, the sizes of the old entries are not known.
    this.#compactable = snapshot.index - options.settings.trailing;
    this.taker = new SnapshotTaker(this.#options);
  }

  /** Index of the newest durable snapshot, or 0 if there is none. */
  get index(): LogIndex {
    return this.#newest.index;
  }

  /** Size of the newest durable snapshot in bytes. */
  get bytes(): number {
    return this.#newestBytes;
  }

  /** Why the last snapshot failed, or `null` if it succeeded. */
  get problem(): string | null {
    return this.#problem;
  }

  /** The latest progress event, or `null` if there was none. */
  get progress(): SnapshotProgress | null {
    return this.#progress;
  }

  /** True while this member receives a snapshot. */
  get isReceiving(): boolean {
    return this.#receiver?.isBusy === true;
  }

  /** Size of the log in bytes. See `GroupStatus`. */
  get logBytes(): number {
    return this.#logSize.bytes;
  }

  /** Called when entries are written to the log. */
  written(entries: readonly Entry[]): void {
    this.#logSize.written(entries);
  }

  /** Sends a snapshot to a member at the core's request. */
  send(message: InstallSnapshot): void {
    this.#sender ??= new SnapshotSender(this.#options);
    this.#sender.send(message);
  }

  /**
   * Receives a snapshot. Resolves when the machine has the snapshot's state.
   * Called outside of turns.
   *
   * @throws {RaftError} If the snapshot was not installed.
   */
  receive(transfer: SnapshotTransfer, admit: Admission): Promise<void> {
    const { signal } = this.#stopping;
    if (signal.aborted) return Promise.reject(signal.reason);
    this.#receiver ??= new SnapshotReceiver({
      ...this.#options,
      taker: this.taker,
    });
    return this.#receiver.receive(transfer, admit);
  }

  /**
   * Called when a snapshot replaces the core's log. Pauses the applier, because
   * no more entries may be applied to the old state.
   */
  install({ index }: SnapshotMeta): Promise<void> {
    this.#isInstalling = true;
    this.#logSize.reset(index);
    return this.#options.applier.hold();
  }

  /**
   * Restores the machine. Called when the replacement of the log is durable.
   */
  restore(meta: SnapshotMeta, idle: Promise<void>): void {
    const { clock, group, inTurn, onFailure, onProgress, runner } =
      this.#options;
    const { storage, tasks } = this.#options;
    const { signal } = this.#stopping;
    const work = async () => {
      await unlessAborted(idle, signal);
      const stored = { group, index: meta.index };
      const pace = { clock, signal, onProgress };
      const bytes = await restoreStored(runner, storage, stored, pace);
      inTurn(() => this.#installed(meta, bytes));
    };
    tasks.start(
      work(),
      (error) => inTurn(() => onFailure(error)),
    );
  }

  /** Called on every tick. */
  tick(now: number): void {
    this.#sender?.tick(this.#compactable);
    this.#receiver?.tick();
    this.#compact();
    this.taker.tick(now);
  }

  /** Called when the leader changed or was lost. */
  leaderChanged(): void {
    this.#sender?.leaderChanged();
  }

  /** Rejects all calls and cancels all transfers because the member stops. */
  stop(stopError: StopError): void {
    const error = stopError();
    this.#stopping.abort(error);
    this.taker.stop(stopError);
    this.#sender?.stop(error.message);
    this.#receiver?.stop(error);
  }

  /**
   * Captures the state with its index, term and configuration, all of the same
   * instant (H68).
   */
  #capture(): Capture | null {
    const { applier, core, runner } = this.#options;
    const index = core.appliedIndex;
    const term = core.termAt(index);
    // Take no snapshot while the machine and the core have applied different
    // entries, for example while a received snapshot is being restored.
    const isSettled = runner.appliedIndex === index && !applier.isBusy &&
      !runner.isReplaying;
    if (!isSettled || term === undefined) return null;
    // Keep the log, from which a corrected machine can compute the state again.
    if (runner.checks?.isSuspect === true) return null;
    const { conf } = core;
    const isWitness = runner.lacksCommands ||
      conf.witnesses.includes(this.#options.node);
    return {
      meta: { index, term, conf },
      source: isWitness ? NO_STATE : runner.snapshot(),
    };
  }

  #taken(meta: SnapshotMeta, bytes: number): void {
    this.#stored(meta, bytes);
    this.#sender?.took();
    this.#options.core.compact(meta, 0);
    this.#compact();
    this.#options.onSnapshot(meta, "taken");
  }

  /**
   * Takes a new snapshot, because the stored one is unreadable and cannot be
   * sent (H60).
   */
  #unreadable(meta: SnapshotMeta, error: RaftError): void {
    this.#options.onProblem(meta.index, error);
    this.taker.retake();
  }

  #stored(meta: SnapshotMeta, bytes: number): void {
    this.#newest = meta;
    this.#newestBytes = bytes;
    this.#problem = null;
    this.#compactable = this.#findCompactable();
  }

  /**
   * Returns the index up to which the log may be compacted. Limits the number
   * and the total size of the old entries after this index. If a follower lacks
   * more bytes than the snapshot has, the snapshot arrives faster than the
   * entries.
   */
  #findCompactable(): LogIndex {
    const { bytes, trailing } = this.#options.settings;
    const { index } = this.#newest;
    const maxBytes = Math.max(bytes, this.#newestBytes);
    return Math.max(
      index - trailing,
      this.#logSize.indexBefore(index, maxBytes),
    );
  }

  /**
   * Compacts the log after a snapshot is durable (H54). Keeps the newest
   * entries for slow followers. While a snapshot is being sent, also keeps the
   * entries after it, because the receiver needs them next (H66).
   */
  #compact(): void {
    const { core, group, onFailure, storage, tasks } = this.#options;
    const through = Math.min(
      this.#compactable,
      this.#sender?.pinnedIndex ?? Infinity,
    );
    const isNew = this.#newest.index > 0 && !this.#isInstalling;
    if (!isNew || through <= this.#compacted) return;
    this.#compacted = through;
    core.compact(this.#newest, through);
    this.#logSize.compacted(through);
    tasks.start(
      storage.compact(group, through),
      (error) => {
        if (!isRaftError(error, "unsupported")) onFailure(error);
      },
    );
  }

  #installed(meta: SnapshotMeta, bytes: number): void {
    this.#isInstalling = false;
    this.#stored(meta, bytes);
    this.#compacted = Math.max(this.#compacted, meta.index);
    this.taker.installed(meta.index, bytes);
    this.#options.applier.release();
    this.#options.onSnapshot(meta, "installed");
    this.#receiver?.installed();
  }
}

/**
 * Restores a machine at the start of its member, if there is a snapshot.
 *
 * @throws {RaftError} `corrupt` if the storage cannot return the snapshot that
 * `stored` describes.
 */
export async function restoreGroup(
  runner: SnapshotRunner,
  storage: Pick<Storage, "read" | "snapshotReader">,
  stored: StoredGroup,
): Promise<Restored> {
  const { group, snapshot } = stored;
  const { index } = snapshot;
  const snapshotBytes = index === 0
    ? 0
    : await restoreStored(runner, storage, { group, index });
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
 * the progress. Without `pace`, the machine reads as fast as it can. If
 * `pace.signal` aborts, the call rejects, even if the machine never finishes.
 * @returns The size of the snapshot's data in bytes.
 * @throws {RaftError} `corrupt` if the stored snapshot has another index.
 */
async function restoreStored(
  runner: SnapshotRunner,
  storage: Pick<Storage, "snapshotReader">,
  { group, index }: { readonly group: GroupId; readonly index: LogIndex },
  pace?: PaceOptions & MeasureOptions,
): Promise<number> {
  const reader = await storage.snapshotReader(group);
  try {
    if (reader?.meta.index !== index) {
      throw new RaftError(
        "corrupt",
        `Cannot restore the snapshot at index ${index} of group ${group}: expected a stored snapshot of this index, found ${
          reader?.meta.index ?? "none"
        }`,
      );
    }
    const { bytes: total, meta } = reader;
    const chunks = reader.chunks();
    // Only witnesses have empty snapshots, because they store no state.
    if (total === 0) runner.skipTo(index);
    else if (pace === undefined) await runner.restore(meta, chunks);
    else {
      const start = { kind: "restoring", index, id: null } as const;
      const source = measured(
        paced(chunks, pace),
        { ...start, bytes: 0, total },
        pace,
      );
      await unlessAborted(runner.restore(meta, source), pace.signal);
    }
    return total;
  } finally {
    reader?.release?.();
  }
}
