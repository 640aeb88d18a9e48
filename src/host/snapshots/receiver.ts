/**
 * Receives snapshots (thesis §5.1). The core learns of a snapshot only after
 * its data is stored.
 *
 * @module
 */
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { IgnoredReason } from "../../contracts/status.ts";
import type { SnapshotTransfer } from "../../contracts/transport.ts";
import { isValidSnapshot } from "../../core/validate_message.ts";
import type { InstallSnapshot } from "../../core/message.ts";
import { isFromSecondLeader } from "../../core/step.ts";
import { unlessAborted } from "../../util/aborts.ts";
import type { MemberContext } from "../context/context.ts";
import { measured, paced } from "./chunk_streams.ts";
import type { SnapshotTaker } from "./taker.ts";

/** Returns the reason to ignore a message, or `null` to accept it. */
export type AdmitSnapshot = (message: InstallSnapshot) => IgnoredReason | null;

/** A snapshot that is being received. */
interface Incoming {
  readonly admit: AdmitSnapshot;
  readonly message: InstallSnapshot;
  readonly transfer: SnapshotTransfer;
  readonly controller: AbortController;
  /**
   * - `storing`: the transfer can be canceled.
   * - `installing`: the data is being committed, and the core installs it next.
   */
  state: "waiting" | "storing" | "installing";
  /** True if the partial data may be useful for a later transfer (H66). */
  isUseful: boolean;
  /** Resolves when the next snapshot can be stored. */
  readonly ended: PromiseWithResolvers<void>;
  /** Resolves when the machine and the log have the state of the snapshot. */
  readonly installed: PromiseWithResolvers<void>;
}

/** Receives the snapshots that leaders send to one member, one at a time. */
export class SnapshotReceiver {
  readonly #context: MemberContext;
  /**
   * Takes this member's own snapshots. Pauses while a snapshot is being
   * received, because both need the storage's snapshot writer.
   */
  readonly #taker: Pick<SnapshotTaker, "hold" | "resume">;
  /** All unfinished transfers, including those that will be refused. */
  readonly #arriving = new Set<Incoming>();
  /** The transfer that uses the storage's writer (H73). */
  #current: Incoming | null = null;
  /** The transfer that starts when the current one ends. */
  #next: Incoming | null = null;
  #stopped: RaftError | null = null;

  constructor(
    context: MemberContext,
    taker: Pick<SnapshotTaker, "hold" | "resume">,
  ) {
    this.#context = context;
    this.#taker = taker;
  }

  /** True while a snapshot is being received or restored. */
  get isBusy(): boolean {
    return this.#current !== null;
  }

  /**
   * Receives a whole snapshot. Resolves when the machine has restored it.
   *
   * @throws {RaftError} If the snapshot is refused, replaced by a newer one or
   * incomplete. The member's state is then unchanged. The storage keeps the
   * received part if this part may still be useful. A later transfer with the
   * same token then sends only the missing data.
   */
  async receive(
    transfer: SnapshotTransfer,
    admit: AdmitSnapshot,
  ): Promise<void> {
    if (this.#stopped !== null) throw this.#stopped;
    const incoming = newIncoming(transfer, admit);
    this.#arriving.add(incoming);
    try {
      await this.#enter(incoming);
      await this.#check(incoming);
      await this.#store(incoming);
      await this.#install(incoming);
    } catch (error) {
      if (isRaftError(error, "storageFailed")) this.#context.fail(error);
      if (isRaftError(error, "snapshotFailed")) {
        this.#context.inTurn(() =>
          this.#context.announcer.snapshotFailed(transfer.meta.index, error)
        );
      }
      throw error;
    } finally {
      this.#leave(incoming);
    }
  }

  /**
   * Called when the core has installed the snapshot and the machine is
   * restored.
   */
  installed(): void {
    this.#current?.installed.resolve();
  }

  /**
   * Cancels the current transfer if the snapshot is no longer needed, or if it
   * comes from the leader of an earlier term.
   */
  tick(): void {
    const current = this.#current;
    if (current === null || current.state !== "storing") return;
    const refusal = this.#findRefusal(current);
    if (refusal === null) return;
    current.isUseful = this.#isNeeded(current.message);
    current.controller.abort(refusal);
  }

  /** Cancels all transfers because the member is stopping. */
  stop(error: RaftError): void {
    this.#stopped = error;
    for (const { controller } of this.#arriving) controller.abort(error);
  }

  /**
   * Waits until this transfer may start. Cancels older transfers, but never a
   * snapshot that is being installed (H73). Throws if a newer snapshot is
   * arriving.
   */
  async #enter(incoming: Incoming): Promise<void> {
    await this.#check(incoming);
    const current = this.#current;
    if (current === null) {
      this.#current = incoming;
      return;
    }
    const before = this.#next ?? current;
    if (!isNewer(incoming.message, before.message)) {
      throw refused(incoming, "a newer snapshot is arriving");
    }
    const error = refused(before, "a newer snapshot is arriving");
    if (before.state !== "installing") before.controller.abort(error);
    if (current.state !== "installing") current.controller.abort(error);
    this.#next = incoming;
    await unlessAborted(current.ended.promise, incoming.controller.signal);
  }

  /** Ends a transfer. If it was the current one, the next transfer starts. */
  #leave(incoming: Incoming): void {
    this.#arriving.delete(incoming);
    if (this.#next === incoming) this.#next = null;
    if (this.#current !== incoming) return;
    this.#current = this.#next;
    this.#next = null;
    incoming.ended.resolve();
    this.#taker.resume();
  }

  async #store(incoming: Incoming): Promise<void> {
    const { clock, engine: { storage }, group } = this.#context;
    const { controller: { signal }, message, transfer } = incoming;
    const { token } = transfer;
    incoming.state = "storing";
    await unlessAborted(this.#taker.hold(), signal);
    const writer = await storage.snapshotWriter(group, message.snapshot, {
      token,
    });
    try {
      const { from: id, meta: { index }, bytes: total = null } = transfer;
      const start = { kind: "receiving", index, id, total } as const;
      const { offset: bytes } = writer;
      const chunks = transfer.chunks(writer.offset);
      const source = measured(
        paced(chunks, { clock, signal }),
        { ...start, bytes },
        this.#context,
      );
      for await (const chunk of source) await writer.write(chunk);
      await this.#check(incoming);
      if (signal.aborted) throw signal.reason;
      incoming.state = "installing";
      await writer.commit();
    } catch (error) {
      // Do not mask the original error.
      if (incoming.isUseful) await writer.suspend().catch(() => {});
      throw error;
    } finally {
      await writer.abort();
    }
  }

  /**
   * Passes the leader's message to the core, which then acknowledges the
   * snapshot. Called only after the snapshot was committed to the storage
   * (H75).
   */
  async #install(incoming: Incoming): Promise<void> {
    const { core } = this.#context;
    const isTaken = await this.#inTurn(incoming, () => {
      const before = core.appliedIndex;
      core.step(incoming.message);
      return core.appliedIndex > before;
    });
    if (!isTaken) throw refused(incoming, "it is no longer needed");
    await unlessAborted(incoming.installed.promise, incoming.controller.signal);
  }

  /** @throws {RaftError} If the snapshot is not acceptable or not needed. */
  async #check(incoming: Incoming): Promise<void> {
    const refusal = await this.#inTurn(incoming, () => {
      const { admit, message } = incoming;
      const reason = admit(message);
      if (reason !== null) {
        incoming.isUseful = false;
        return refused(incoming, reason);
      }
      const found = this.#findRefusal(incoming);
      if (found === null) return null;
      incoming.isUseful = this.#isNeeded(message);
      // The core will not install it, but tells the leader which entries this
      // member already has (H63).
      this.#context.core.step(message);
      return found;
    });
    if (refusal !== null) throw refusal;
  }

  /**
   * Returns true if this member still needs the snapshot. The received
   * part is then worth keeping: the sender may have lost the leadership only
   * briefly, and then sends the same snapshot again (H66).
   */
  #isNeeded({ snapshot }: InstallSnapshot): boolean {
    const { core } = this.#context;
    return snapshot.index > core.commitIndex &&
      core.termAt(snapshot.index) !== snapshot.term;
  }

  #findRefusal(incoming: Incoming): RaftError | null {
    const { core } = this.#context;
    const { snapshot, term } = incoming.message;
    if (term < core.term) {
      return refused(incoming, `its term ${term} is lower than ${core.term}`);
    }
    if (!isValidSnapshot(incoming.message)) {
      return refused(incoming, "its term or its configuration is invalid");
    }
    if (term === core.term && isFromSecondLeader(core, incoming.message)) {
      return refused(incoming, `member ${core.leader} leads term ${term}`);
    }
    if (snapshot.index <= core.commitIndex) {
      return refused(
        incoming,
        `this member has committed index ${core.commitIndex}`,
      );
    }
    if (core.termAt(snapshot.index) === snapshot.term) {
      return refused(incoming, "the log contains its last entry");
    }
    if (snapshot.term < (core.termAt(core.commitIndex) ?? 0)) {
      return refused(incoming, "it contradicts a committed entry");
    }
    return null;
  }

  /** Runs `work` in a turn. If it throws, the member stops. */
  #inTurn<T>(incoming: Incoming, work: () => T): Promise<T> {
    const { signal } = incoming.controller;
    const response = new Promise<T>((resolve) => {
      this.#context.inTurn(() => {
        if (!signal.aborted) resolve(work());
      });
    });
    return unlessAborted(response, signal);
  }
}

function newIncoming(
  transfer: SnapshotTransfer,
  admit: AdmitSnapshot,
): Incoming {
  const { from, meta: snapshot, term, to } = transfer;
  return {
    admit,
    message: { type: "installSnapshot", from, to, term, snapshot },
    transfer,
    controller: new AbortController(),
    state: "waiting",
    isUseful: true,
    ended: Promise.withResolvers(),
    installed: Promise.withResolvers(),
  };
}

/**
 * Returns true if snapshot `a` may replace snapshot `b`, which arrived earlier.
 */
function isNewer(a: InstallSnapshot, b: InstallSnapshot): boolean {
  return a.term > b.term ||
    (a.term === b.term && a.snapshot.index >= b.snapshot.index);
}

function refused(incoming: Incoming, why: string): RaftError {
  const { from, snapshot: { index } } = incoming.message;
  return new RaftError(
    "unsupported",
    `Cannot receive the snapshot at ${index} from member ${from}: ${why}`,
  );
}
