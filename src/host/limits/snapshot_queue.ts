/**
 * Limits the snapshots that a host sends at the same time.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { SnapshotTransfer, Transport } from "../../contracts/transport.ts";
import type { TimerClock } from "../../util/clock.ts";
import { sleep } from "../../util/timers.ts";
import { GroupSlots } from "./group_slots.ts";

/**
 * Snapshots share the disk with the log (H110), and the log needs one of Node's
 * four file system threads.
 */
const MAX_TAKING = 3;
/**
 * Limits concurrent transfers across all groups, because each one can saturate
 * the disk and the network (H74, H110).
 */
const MAX_SENDING = 4;
/**
 * Leaves room for other receivers while one with a hung disk blocks its
 * transfers for `MAX_IDLE_MS`.
 */
const MAX_PER_HOST = 2;
/**
 * A transfer ends if the receiver accepts no data for this many milliseconds.
 * The transport does not notice this, because a host with a hung disk still
 * responds to pings.
 */
const MAX_IDLE_MS = 60_000;
/**
 * How long a transfer keeps its slot after its last chunk. From then on, it
 * waits for the receiver's state machine, whose `restore` may hang.
 */
const RESTORE_MS = 5_000;

/** A transfer's claim to a slot. */
interface SlotClaim {
  readonly address: string;
  readonly enter: () => void;
}

/** Sends a few snapshots at a time, and queues the rest. */
export class SnapshotQueue {
  /** Limits the snapshots that the groups take at the same time. */
  readonly slots: GroupSlots;
  readonly #transport: Pick<Transport, "sendSnapshot">;
  readonly #clock: TimerClock;
  /** The transfers that have a slot. */
  readonly #running = new Set<SlotClaim>();
  /** Transfers that cannot start yet. */
  readonly #waiting = new Set<SlotClaim>();

  constructor(
    transport: Pick<Transport, "sendSnapshot">,
    clock: TimerClock,
  ) {
    this.#transport = transport;
    this.#clock = clock;
    this.slots = new GroupSlots(clock, MAX_TAKING);
  }

  /**
   * Sends a snapshot as soon as a transfer may start. Resolves when the
   * receiver has installed it.
   *
   * @param controller Aborts the transfer. The queue aborts it too if the
   * receiver accepts no data for a minute.
   * @throws The abort reason, or the transport's error.
   */
  async send(
    address: string,
    transfer: SnapshotTransfer,
    controller: AbortController,
  ): Promise<void> {
    const { signal } = controller;
    const release = await this.#acquire(address, signal);
    const clock = this.#clock;
    let readAt = clock.now();
    const check = () => {
      const leftMs = readAt + MAX_IDLE_MS - clock.now();
      if (leftMs > 0) timer = clock.setTimer(check, leftMs);
      else controller.abort(idleError(address));
    };
    let timer = clock.setTimer(check, MAX_IDLE_MS);
    const ended = new AbortController();
    const chunks = async function* (fromOffset?: number) {
      for await (const chunk of transfer.chunks(fromOffset)) {
        readAt = clock.now();
        yield chunk;
      }
      void sleep(RESTORE_MS, { clock, signal: ended.signal }).then(release);
    };
    try {
      if (signal.aborted) throw signal.reason;
      const watched = { ...transfer, chunks };
      await this.#transport.sendSnapshot(address, watched, signal);
    } finally {
      clock.clearTimer(timer);
      ended.abort();
      release();
    }
  }

  /** Resolves with a function that frees the slot. It is idempotent. */
  #acquire(address: string, signal: AbortSignal): Promise<() => void> {
    return new Promise((resolve, reject) => {
      const leave = () => {
        this.#waiting.delete(waiting);
        reject(signal.reason);
      };
      const enter = () => {
        signal.removeEventListener("abort", leave);
        resolve(() => this.#running.delete(waiting) && this.#admit());
      };
      const waiting = { address, enter };
      this.#waiting.add(waiting);
      signal.addEventListener("abort", leave, { once: true });
      if (signal.aborted) leave();
      else this.#admit();
    });
  }

  /** Starts as many of the waiting transfers as the limits allow, in order. */
  #admit(): void {
    const countRunning = (address: string) =>
      [...this.#running].filter((other) => other.address === address).length;
    for (const next of this.#waiting) {
      if (this.#running.size >= MAX_SENDING) return;
      if (countRunning(next.address) >= MAX_PER_HOST) continue;
      this.#waiting.delete(next);
      this.#running.add(next);
      next.enter();
    }
  }
}

function idleError(address: string): RaftError {
  return new RaftError(
    "unreachable",
    `Cannot send a snapshot to ${address}: the host accepted no data for ${
      MAX_IDLE_MS / 1_000
    } seconds`,
  );
}
