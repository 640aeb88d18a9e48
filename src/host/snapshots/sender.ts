/**
 * Sends a snapshot to a follower if the log no longer has the entries that the
 * follower needs (thesis §5.1). Also keeps the log entries that the follower
 * needs after the snapshot.
 *
 * @module
 */
import { isRaftError, messageOf, RaftError } from "../../contracts/errors.ts";
import type { SnapshotReader } from "../../contracts/storage.ts";
import type { InstallSnapshot } from "../../core/message.ts";
import type {
  LogIndex,
  MemberId,
  SnapshotMeta,
  Term,
} from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";
import { measured, paced } from "./chunk_streams.ts";
import type { SnapshotTaker } from "./taker.ts";
import type { Problem } from "../../contracts/problems.ts";
import { privately, worded } from "../../util/phrase.ts";

/**
 * The leader keeps the log after a sent snapshot until the receiver has caught
 * up, or until the leader has taken more than this many newer snapshots. That
 * gives a slow transfer time without filling the disk (H66).
 */
const MAX_AGE = 4;
/**
 * Delay after the first failed transfer to a member, in election timeouts. Each
 * further failure doubles the delay, up to `MAX_DELAY`.
 */
const FIRST_DELAY = 0.5;
const MAX_DELAY = 8;
/** Fewer failures in a row are normal while a member restarts. */
const PERSISTENT_FAILURES = 3;
/**
 * Election timeouts for which a leader does not campaign after failing to send
 * a snapshot. With the longest log, it would often be re-elected.
 */
const BLOCKED_TIMEOUTS = 4;

/** The transfer of one snapshot to one member. */
interface Outgoing {
  readonly message: InstallSnapshot;
  readonly controller: AbortController;
  /**
   * `sent`: the member has the snapshot. The log after the snapshot is kept
   * until the member no longer needs it.
   */
  state: "waiting" | "sending" | "sent";
  /**
   * Index of the snapshot. Before the transfer starts, this is the index that
   * the core requested. The snapshot that is sent may have another index.
   */
  index: LogIndex;
  /** Number of snapshots that this member has taken since `send` was called. */
  age: number;
  /** Earliest time at which the transfer may start. */
  readonly notBefore: number;
  /** The storage error that occurred while reading the snapshot. */
  problem: RaftError | undefined;
}

/** A snapshot that a member may have partially received. */
interface PartialTransfer {
  readonly reader: SnapshotReader;
  /**
   * Number of snapshots that this member has taken since the first transfer of
   * this snapshot.
   */
  age: number;
  /** Number of bytes that the member had when it last asked for data. */
  offset: number;
}

/** Consecutive failures of transfers to one member. */
interface Failures {
  readonly count: number;
  readonly retryAt: number;
  readonly reason: string;
  /** The leader's last index at the last failure. */
  readonly lastIndex: LogIndex;
}

/** The snapshot transfers of one leader, at most one per member. */
export class SnapshotSender {
  readonly #context: MemberContext;
  readonly #taker: Pick<SnapshotTaker, "retake">;
  readonly #transfers = new Map<MemberId, Outgoing>();
  readonly #failures = new Map<MemberId, Failures>();
  /**
   * The snapshot that each member is receiving. It is kept when a transfer
   * fails, so that the next transfer resumes the same snapshot even if newer
   * ones exist (H66).
   */
  readonly #partial = new Map<MemberId, PartialTransfer>();
  /** The term in which the transfers began. */
  #term: Term = 0;
  #blockedUntil = -Infinity;

  constructor(
    context: MemberContext,
    taker: Pick<SnapshotTaker, "retake">,
  ) {
    this.#context = context;
    this.#taker = taker;
  }

  /**
   * True if another voter should lead: the group commits nothing, and this
   * member keeps failing to send a snapshot that the quorum may need. For
   * example, a connection that works in only one direction carries messages, but
   * no snapshots.
   *
   * Transient failures are ignored, because a new leader would send a different
   * snapshot and the receiver would have to start over.
   */
  get isBlocked(): boolean {
    return this.#context.clock.now() < this.#blockedUntil;
  }

  /**
   * The log after this index must be kept for transfers. `Infinity` if no
   * transfer needs the log.
   */
  get pinnedIndex(): LogIndex {
    let index = Infinity;
    for (const transfer of this.#transfers.values()) {
      if (transfer.age <= MAX_AGE) index = Math.min(index, transfer.index);
    }
    for (const { age, reader } of this.#partial.values()) {
      if (age <= MAX_AGE) index = Math.min(index, reader.meta.index);
    }
    return index;
  }

  /**
   * Sends a snapshot to a member at the core's request. `reportSnapshot` tells
   * the core the result, unless the transfer is canceled first.
   */
  send(message: InstallSnapshot): void {
    this.leaderChanged();
    const { to } = message;
    const current = this.#transfers.get(to);
    // The core has retried its request. Keep the current transfer, even if the
    // core now requests a newer snapshot (H66).
    if (current !== undefined && current.state !== "sent") return;
    const transfer: Outgoing = {
      message,
      controller: new AbortController(),
      state: "waiting",
      index: message.snapshot.index,
      age: 0,
      notBefore: this.#failures.get(to)?.retryAt ?? 0,
      problem: undefined,
    };
    this.#transfers.set(to, transfer);
    this.#maybeStart(transfer);
  }

  /** Reports members that respond, but cannot receive the snapshot they need. */
  problems(): Problem[] {
    const { firstIndex, progress } = this.#context.core.status();
    return progress.flatMap(({ id, matchIndex }) => {
      const { count = 0, reason = "" } = this.#failures.get(id) ?? {};
      const isBlocked = count >= PERSISTENT_FAILURES &&
        matchIndex < firstIndex - 1 && this.#context.isAlive(id);
      return !isBlocked ? [] : {
        code: "snapshotBlocked",
        subject: `member ${id}`,
        ...worded`member ${id} cannot catch up, because ${count} snapshot transfers in a row have failed: check its disk, and any proxy or firewall in between (${
          privately(reason)
        })`,
      };
    });
  }

  /** Called when this member has taken a snapshot. */
  snapshotTaken(): void {
    for (const transfer of this.#transfers.values()) transfer.age++;
    for (const [peer, partial] of this.#partial) {
      partial.age++;
      if (!this.#isSending(peer)) this.#forgetOld(peer);
    }
  }

  /**
   * Cancels transfers that are no longer needed, and starts waiting ones.
   *
   * @param through Without transfers, the log is compacted up to this index.
   * @param excess The entries up to this index exceed the log's size limit. They
   * are not kept for a member that is down.
   */
  tick(through: LogIndex, excess: LogIndex): void {
    this.leaderChanged();
    if (this.#transfers.size + this.#partial.size === 0) return;
    const { progress } = this.#context.core.status();
    const isAbandoned = (peer: MemberId, index: LogIndex) =>
      index < excess && !this.#context.isAlive(peer);
    for (const [peer, { reader }] of this.#partial) {
      const known = progress.find(({ id }) => id === peer);
      const hasIt = known === undefined ||
        known.matchIndex >= reader.meta.index;
      const isOver = hasIt || isAbandoned(peer, reader.meta.index);
      if (isOver && !this.#isSending(peer)) this.#forget(peer);
    }
    for (const [peer, transfer] of [...this.#transfers]) {
      const known = progress.find(({ id }) => id === peer);
      const hasIt = known !== undefined && known.matchIndex >= transfer.index;
      if (known === undefined) this.#cancel(peer, "the member was removed");
      else if (transfer.state === "sent") {
        // If the log were compacted before the member has caught up, the member
        // would need another snapshot.
        const needsLog = (!hasIt || known.matchIndex < through) &&
          !isAbandoned(peer, Math.max(transfer.index, known.matchIndex));
        if (!needsLog || transfer.age > MAX_AGE) this.#transfers.delete(peer);
      } else if (known.state !== "snapshot" && !hasIt) {
        this.#cancel(peer, "it is no longer needed");
      } else this.#maybeStart(transfer);
    }
  }

  /** Cancels all transfers unless this member still leads in the same term. */
  leaderChanged(): void {
    const { role, term } = this.#context.core;
    if (role === "leader" && term === this.#term) return;
    this.#term = term;
    this.stop("the leadership ended");
  }

  /** Abandons the snapshots before `index`. The core then requests a newer one. */
  cancelBefore(index: LogIndex): void {
    for (const [peer, transfer] of [...this.#transfers]) {
      if (transfer.index >= index) continue;
      this.#cancel(peer, "it is being purged");
      if (transfer.state === "sent") continue;
      this.#context.core.reportSnapshot(peer, false);
    }
    for (const [peer, { reader }] of this.#partial) {
      if (reader.meta.index < index) this.#forget(peer);
    }
  }

  /** Cancels all transfers. */
  stop(why: string): void {
    for (const peer of [...this.#transfers.keys()]) this.#cancel(peer, why);
    for (const peer of [...this.#partial.keys()]) this.#forget(peer);
    this.#failures.clear();
  }

  #maybeStart(transfer: Outgoing): void {
    const { clock, tasks } = this.#context;
    if (transfer.state !== "waiting") return;
    if (clock.now() < transfer.notBefore) return;
    transfer.state = "sending";
    const run = async () => {
      await this.#run(transfer);
      this.#context.inTurn(() => this.#succeeded(transfer));
    };
    tasks.start(
      run(),
      (error) =>
        this.#context.inTurn(() => this.#failed(transfer, messageOf(error))),
    );
  }

  async #run(transfer: Outgoing): Promise<void> {
    const { core, engine: { limits: { bulk } }, group } = this.#context;
    const { controller, message } = transfer;
    const { from, snapshot, term, to } = message;
    const address = this.#context.peers.addressOf(to);
    if (address === undefined) {
      throw new RaftError(
        "unsupported",
        `Cannot send the snapshot at index ${snapshot.index} to member ${to}: its address is unknown`,
      );
    }
    const reader = await this.#begin(transfer);
    const { bytes: total, meta, token } = reader;
    const { index } = meta;
    transfer.index = index;
    // A witness stores no data: it needs only the snapshot's metadata (H89).
    const isWitness = core.conf.witnesses.includes(to);
    const content = isWitness ? { chunks: nothing } : {
      token,
      bytes: total,
      chunks: (bytes = 0) =>
        measured(
          this.#read(transfer, reader, bytes),
          { kind: "sending", index, id: to, bytes, total },
          this.#context,
        ),
    };
    const data = { group, from, to, term, meta, ...content };
    await bulk.send(address, data, controller);
  }

  /**
   * Returns the snapshot that the receiver may already have in part. If there
   * is none, returns the newest snapshot.
   */
  async #begin(transfer: Outgoing): Promise<SnapshotReader> {
    const { engine: { storage }, group } = this.#context;
    const { snapshot, to } = transfer.message;
    const partial = this.#partial.get(to);
    if (partial !== undefined) return partial.reader;
    const reader = await storage.snapshotReader(group).catch((error) => {
      transfer.problem = toReadError(snapshot, error);
      throw error;
    });
    const isEnough = reader !== undefined &&
      reader.meta.index >= snapshot.index;
    if (isEnough && this.#transfers.get(to) === transfer) {
      this.#partial.set(to, { reader, age: 0, offset: 0 });
      return reader;
    }
    reader?.release?.();
    transfer.problem = new RaftError(
      "corrupt",
      `Cannot send the snapshot at index ${snapshot.index} to member ${to}: the storage has no snapshot at or after this index. Newest stored snapshot: ${
        reader?.meta.index ?? "none"
      }`,
    );
    throw transfer.problem;
  }

  async *#read(
    transfer: Outgoing,
    reader: SnapshotReader,
    fromOffset: number,
  ): AsyncGenerator<Uint8Array, void, undefined> {
    const { clock } = this.#context;
    this.#recordProgress(transfer.message.to, fromOffset);
    const { signal } = transfer.controller;
    try {
      const pace = { clock, signal, inBackground: true };
      let end = fromOffset;
      for await (const chunk of paced(reader.chunks(fromOffset), pace)) {
        end += chunk.length;
        yield chunk;
      }
      // Without an error, the follower would accept the incomplete data as a
      // whole snapshot (H65).
      if (end < reader.bytes) throw tooShort(reader, end);
    } catch (error) {
      if (!signal.aborted) transfer.problem = toReadError(reader.meta, error);
      throw error;
    }
  }

  /** Resets the retry delay if a transfer makes progress. */
  #recordProgress(peer: MemberId, offset: number): void {
    const partial = this.#partial.get(peer);
    if (partial === undefined || offset <= partial.offset) return;
    partial.offset = offset;
    this.#failures.delete(peer);
  }

  #succeeded(transfer: Outgoing): void {
    const { to } = transfer.message;
    if (this.#transfers.get(to) !== transfer) return;
    transfer.state = "sent";
    this.#failures.delete(to);
    this.#forget(to);
    this.#context.core.reportSnapshot(to, true);
  }

  #failed(transfer: Outgoing, reason: string): void {
    const { clock, core, electionMs } = this.#context;
    const { to } = transfer.message;
    if (this.#transfers.get(to) !== transfer) return;
    this.#transfers.delete(to);
    if (transfer.problem === undefined) this.#forgetOld(to);
    else this.#unreadable(transfer.message, transfer.problem);
    const earlier = this.#failures.get(to);
    const count = earlier?.count ?? 0;
    const delay = Math.min(FIRST_DELAY * 2 ** count, MAX_DELAY);
    const retryAt = clock.now() + delay * electionMs;
    const { commitIndex, lastIndex } = core.status();
    this.#failures.set(to, { count: count + 1, retryAt, lastIndex, reason });
    core.reportSnapshot(to, false);
    const isStuck = commitIndex < (earlier?.lastIndex ?? 0);
    if (isStuck && delay === MAX_DELAY) {
      this.#blockedUntil = clock.now() + BLOCKED_TIMEOUTS * electionMs;
    }
  }

  /**
   * Called if a snapshot cannot be read. This member then takes a new one (H60),
   * and the next transfer uses the newest snapshot.
   */
  #unreadable({ snapshot, to }: InstallSnapshot, error: RaftError): void {
    const meta = this.#partial.get(to)?.reader.meta ?? snapshot;
    this.#forget(to);
    // `compacted` means that a newer snapshot already exists.
    if (error.code === "compacted") return;
    this.#context.announcer.snapshotFailed(meta.index, error);
    this.#taker.retake();
  }

  #isSending(peer: MemberId): boolean {
    return this.#transfers.get(peer)?.state === "sending";
  }

  /**
   * Abandons a partial transfer if the log after its snapshot may have been
   * compacted, so that the next transfer sends the newest snapshot.
   */
  #forgetOld(peer: MemberId): void {
    const partial = this.#partial.get(peer);
    if (partial !== undefined && partial.age > MAX_AGE) this.#forget(peer);
  }

  #forget(peer: MemberId): void {
    this.#partial.get(peer)?.reader.release?.();
    this.#partial.delete(peer);
  }

  #cancel(peer: MemberId, why: string): void {
    const transfer = this.#transfers.get(peer);
    if (transfer === undefined) return;
    this.#transfers.delete(peer);
    this.#forget(peer);
    transfer.controller.abort(
      new RaftError(
        "unreachable",
        `Cannot send a snapshot to member ${peer}: ${why}`,
      ),
    );
  }
}

/** A custom storage can throw anything. */
function toReadError({ index }: SnapshotMeta, cause: unknown): RaftError {
  return isRaftError(cause) ? cause : new RaftError(
    "storageFailed",
    `Cannot read the snapshot at index ${index}: ${messageOf(cause)}`,
    { cause },
  );
}

function tooShort({ bytes, meta }: SnapshotReader, end: number): RaftError {
  return new RaftError(
    "corrupt",
    `Cannot send the snapshot at index ${meta.index}: the storage has ${end} bytes of it, expected ${bytes}`,
  );
}

async function* nothing(): AsyncGenerator<Uint8Array, void, undefined> {}
