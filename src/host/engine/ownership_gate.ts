/**
 * Keeps a process from acting as a member after another process has taken over
 * its storage, which is possible if the storage has no lock.
 *
 * The storage refuses the writes of the old process, but a read needs no write:
 * the old process could count itself into a quorum, as a leader or by
 * responding to heartbeats, while the new process forms another quorum. So the
 * host confirms its ownership after each message or read has arrived, and
 * before it handles it. The old process thus never reacts to anything that
 * happened after the takeover, and to the group it looks like a member that
 * crashed at that moment.
 *
 * @module
 */
import { envelopesBytes } from "../../contracts/envelopes.ts";
import type { OpenedStorage } from "../../contracts/storage.ts";
import type { Transport, TransportHandler } from "../../contracts/transport.ts";
import { runDetached } from "../../util/async_context.ts";
import type { Clock } from "../../util/clock.ts";
import type { Tasks } from "../../util/tasks.ts";
import { Ticker } from "../../util/timers.ts";

/**
 * Maximum total size of the messages that wait for a confirmation, in bytes.
 * Further messages are dropped, as on a congested network.
 */
const MAX_WAITING_BYTES = 64 << 20;
/** Interval at which an idle process checks whether it has been replaced. */
const IDLE_CHECK_MS = 1_000;

/** The host that an {@linkcode OwnershipGate} protects. */
export interface GatedHost extends Required<TransportHandler> {
  readonly clock: Clock;
  readonly tasks: Tasks;
  /** Called if a confirmation fails. No work runs after that. */
  storageFailed(error: unknown): void;
}

/** Delays work until the storage has confirmed that this process owns it. */
export class OwnershipGate {
  readonly #host: GatedHost;
  /** `undefined` if the storage has a lock. */
  #confirm: OpenedStorage["confirmOwnership"];
  #ticker: Ticker | undefined;
  /** Work that arrived after the running confirmation had begun. */
  #waiting: (() => void)[] = [];
  #waitingBytes = 0;
  #state: "idle" | "confirming" | "closed" = "idle";

  constructor(host: GatedHost) {
    this.#host = host;
  }

  /** Starts guarding a storage. Returns the handler for the transport. */
  guard(
    { confirmOwnership }: OpenedStorage,
    { idleMs }: Pick<Transport, "idleMs">,
  ): TransportHandler {
    const host = this.#host;
    if (confirmOwnership === undefined) return host;
    this.#confirm = confirmOwnership;
    this.#ticker = new Ticker({
      clock: host.clock,
      tickMs: IDLE_CHECK_MS,
      phase: host.clock.random(),
      onTick: () => this.#check(),
    });
    // Skip the periodic check on a host that may hibernate. It detects a
    // takeover at its next message or read.
    if (idleMs === undefined) this.#ticker.start();
    return {
      receive: (address, envelopes, storageId) => {
        if (this.#waitingBytes >= MAX_WAITING_BYTES) return;
        this.#waitingBytes += envelopesBytes(envelopes);
        this.pass(() => host.receive(address, envelopes, storageId));
      },
      // Snapshots need no ownership check, since they take effect only through
      // a write.
      snapshot: (...transfer) => host.snapshot(...transfer),
      peerState: (...state) => host.peerState(...state),
      refused: (...problem) => host.refused(...problem),
    };
  }

  /**
   * Runs `work` after a confirmation that begins after this call, or at once if
   * the storage has a lock. Keeps the order of the calls.
   */
  pass(work: () => void): void {
    if (this.#confirm === undefined) return work();
    if (this.#state === "closed") return;
    this.#waiting.push(work);
    this.#check();
  }

  /** Drops all pending and future work. */
  close(): void {
    this.#state = "closed";
    this.#waiting = [];
    this.#ticker?.stop();
  }

  /** Starts a confirmation, unless one is running. */
  #check(): void {
    if (this.#state !== "idle") return;
    this.#state = "confirming";
    this.#host.tasks.start(runDetached(() => this.#admit()), (error) => {
      if (this.#state === "closed") return;
      this.close();
      runDetached(() => this.#host.storageFailed(error));
    });
  }

  async #admit(): Promise<void> {
    const admitted = this.#waiting;
    this.#waiting = [];
    this.#waitingBytes = 0;
    await this.#confirm?.();
    if (this.#state === "closed") return;
    this.#state = "idle";
    for (const work of admitted) work();
    if (this.#waiting.length > 0) this.#check();
  }
}
