/**
 * Moves bulk data, mostly snapshots. Only a few snapshots are sent at a time.
 * All data moves in slices, so that turns can run in between (H74). Events report
 * the progress.
 *
 * @module
 */
import { noop } from "../../util/tasks.ts";
import { unlessAborted } from "../../util/aborts.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { GroupEvent } from "../../contracts/status.ts";
import type { SnapshotTransfer, Transport } from "../../contracts/transport.ts";
import type { Clock, TimerClock } from "../../util/clock.ts";
import { sleep } from "../../util/timers.ts";

/**
 * Largest number of snapshots that all groups together send at the same time.
 * Each transfer uses as much of the disk and the network as it can get (H74,
 * H110).
 */
const MAX_SENDING = 4;
/**
 * Largest number of snapshots sent to one host at the same time. A host with a
 * hanging disk blocks its transfers until `MAX_IDLE_MS` is over. The limit keeps
 * room for the other hosts.
 */
const MAX_PER_HOST = 2;
/**
 * A transfer ends if the receiver takes no data for this many milliseconds. The
 * transport does not notice this, because a host with a hanging disk still
 * answers pings.
 */
const MAX_IDLE_MS = 60_000;

/**
 * At most this many groups store their own snapshots at the same time, because
 * all groups and the log share the disk (H110). Node has only four threads for
 * files, and the log needs one of them.
 */
const MAX_TAKING = 3;
/**
 * A waiting group has this many milliseconds to begin after it was woken. Its
 * machine may be busy.
 */
const MAX_CALL_MS = 1_000;

/**
 * Limits how many groups of a host store their own snapshots at the same time.
 * Further groups wait in order. The function that wakes a group identifies it.
 */
export class SnapshotSlots {
  readonly #clock: TimerClock;
  readonly #running = new Set<() => void>();
  /** Woken groups that have not begun, with the timers that end their turns. */
  readonly #called = new Map<() => void, number>();
  readonly #waiting = new Set<() => void>();

  constructor(clock: TimerClock) {
    this.#clock = clock;
  }

  /**
   * Returns true if a group may begin a snapshot now. Otherwise, the group
   * waits, and this object calls `wake` when the group may begin.
   */
  mayBegin(wake: () => void): boolean {
    if (this.#called.has(wake) || this.#hasRoom) return true;
    this.#waiting.add(wake);
    return false;
  }

  /** Called when a group begins a snapshot. */
  begin(wake: () => void): void {
    this.#forget(wake);
    this.#running.add(wake);
  }

  /** Called when a snapshot has ended, or when a group no longer waits. */
  end(wake: () => void): void {
    this.#forget(wake);
    this.#running.delete(wake);
    this.#waiting.delete(wake);
    for (const next of this.#waiting) {
      if (!this.#hasRoom) return;
      this.#waiting.delete(next);
      const timer = this.#clock.setTimer(() => this.end(next), MAX_CALL_MS);
      this.#called.set(next, timer);
      next();
    }
  }

  #forget(wake: () => void): void {
    const timer = this.#called.get(wake);
    if (timer === undefined) return;
    this.#clock.clearTimer(timer);
    this.#called.delete(wake);
  }

  get #hasRoom(): boolean {
    return this.#running.size + this.#called.size < MAX_TAKING;
  }
}

/** A transfer that waits for its start. */
interface Waiting {
  readonly address: string;
  readonly enter: () => void;
}

/** Sends a few snapshots at a time. Further ones wait in order. */
export class BulkLane {
  /** Limits the snapshots that the groups take of their own machines. */
  readonly slots: SnapshotSlots;
  readonly #transport: Pick<Transport, "sendSnapshot">;
  readonly #clock: TimerClock;
  /** The address of each running transfer. */
  readonly #running: string[] = [];
  /** Transfers that cannot start yet. */
  #waiting: Waiting[] = [];

  constructor(
    transport: Pick<Transport, "sendSnapshot">,
    clock: TimerClock,
  ) {
    this.#transport = transport;
    this.#clock = clock;
    this.slots = new SnapshotSlots(clock);
  }

  /**
   * Sends a snapshot as soon as a transfer may start. Resolves when the
   * receiver has installed it.
   *
   * @param controller Aborts the transfer. The lane aborts it too if the receiver
   * takes no data for a minute.
   * @throws The reason of the abort, or the transport's error.
   */
  async send(
    address: string,
    transfer: SnapshotTransfer,
    controller: AbortController,
  ): Promise<void> {
    const { signal } = controller;
    await this.#room(address, signal);
    const clock = this.#clock;
    let readAt = clock.now();
    const check = () => {
      const leftMs = readAt + MAX_IDLE_MS - clock.now();
      if (leftMs > 0) timer = clock.setTimer(check, leftMs);
      else controller.abort(idle(address));
    };
    let timer = clock.setTimer(check, MAX_IDLE_MS);
    const chunks = async function* (fromOffset?: number) {
      for await (const chunk of transfer.chunks(fromOffset)) {
        readAt = clock.now();
        yield chunk;
      }
    };
    try {
      if (signal.aborted) throw signal.reason;
      const watched = { ...transfer, chunks };
      await this.#transport.sendSnapshot(address, watched, signal);
    } finally {
      clock.clearTimer(timer);
      this.#free(address);
    }
  }

  /**
   * Waits until a transfer to this address may start. Then counts it as
   * running.
   */
  #room(address: string, signal: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      const leave = () => {
        this.#waiting = this.#waiting.filter((other) => other !== waiting);
        reject(signal.reason);
      };
      const enter = () => {
        signal.removeEventListener("abort", leave);
        resolve();
      };
      const waiting = { address, enter };
      this.#waiting.push(waiting);
      signal.addEventListener("abort", leave, { once: true });
      if (signal.aborted) leave();
      else this.#admit();
    });
  }

  #free(address: string): void {
    this.#running.splice(this.#running.indexOf(address), 1);
    this.#admit();
  }

  /** Starts as many of the waiting transfers as the limits allow, in order. */
  #admit(): void {
    const countOf = (address: string) =>
      this.#running.filter((other) => other === address).length;
    while (this.#running.length < MAX_SENDING) {
      const next = this.#waiting.find(({ address }) =>
        countOf(address) < MAX_PER_HOST
      );
      if (next === undefined) return;
      this.#waiting = this.#waiting.filter((other) => other !== next);
      this.#running.push(next.address);
      next.enter();
    }
  }
}

function idle(address: string): RaftError {
  return new RaftError(
    "unreachable",
    `Cannot send a snapshot to ${address}: the host took no data for ${
      MAX_IDLE_MS / 1_000
    } seconds`,
  );
}

/** Bytes to process before other work gets its turn. */
const SLICE_BYTES = 128 << 10;
/**
 * Bytes added to the size of each chunk, because even a small chunk takes time.
 */
const CHUNK_OVERHEAD_BYTES = 1 << 10;

/** Milliseconds to pause between two slices of background work. */
const REST_MS = 1;

/** How fast to read chunks. */
export interface PaceOptions {
  readonly clock: Clock;
  /**
   * When this signal aborts, reading stops immediately, even during a pause.
   */
  readonly signal: AbortSignal;
  /**
   * Bytes to process before other work gets its turn.
   *
   * @default {128 KiB}
   */
  readonly sliceBytes?: number | undefined;
  /**
   * Set this for background work. Reading then pauses between two slices. A
   * proposal takes several rounds of the event loop on several members. Without
   * the pauses, each of these rounds would also process a slice, and the
   * proposal would take much longer.
   *
   * @default {false}
   */
  readonly inBackground?: boolean | undefined;
}

/**
 * Yields the given chunks, but only one slice of them per macrotask.
 *
 * @throws The signal's reason.
 */
export async function* paced(
  chunks: AsyncIterable<Uint8Array>,
  options: PaceOptions,
): AsyncGenerator<Uint8Array, void, undefined> {
  const { signal, sliceBytes = SLICE_BYTES } = options;
  const source = chunks[Symbol.asyncIterator]();
  let isOver = false;
  let bytes = 0;
  try {
    for (;;) {
      const next = await unlessAborted(source.next(), signal);
      if (next.done === true) {
        isOver = true;
        return;
      }
      yield next.value;
      bytes += next.value.length + CHUNK_OVERHEAD_BYTES;
      if (bytes < sliceBytes) continue;
      bytes = 0;
      await yieldTurn(options);
    }
  } finally {
    // Do not wait for the source: it may hang.
    if (!isOver) source.return?.().then(noop, noop);
  }
}

/**
 * Lets other work run.
 *
 * @throws The signal's reason.
 */
async function yieldTurn(
  { clock, inBackground, signal }: PaceOptions,
): Promise<void> {
  if (inBackground !== true) return new Promise((go) => clock.schedule(go));
  await sleep(REST_MS, { clock, signal });
  signal.throwIfAborted();
}

/** The event that reports the progress of a snapshot. */
export type SnapshotProgress = Extract<
  GroupEvent,
  { readonly type: "snapshotProgress" }
>;

/** Minimum time between two events of one snapshot, in milliseconds. */
const REPORT_MS = 1_000;

/** Dependencies of {@linkcode measured}. */
export interface MeasureOptions {
  readonly clock: Pick<Clock, "now">;
  /** Called with each event. May be called outside of turns. */
  readonly onProgress: (progress: SnapshotProgress) => void;
}

/**
 * Yields the given chunks and reports the progress. A chunk counts when the
 * reader asks for the next one. The last event follows the last chunk, and its
 * `total` equals its `bytes`. If the chunks end with an error, there is no last
 * event.
 *
 * @param start The event that describes the snapshot before the first chunk.
 */
export async function* measured(
  chunks: AsyncIterable<Uint8Array>,
  start: Omit<SnapshotProgress, "type">,
  { clock, onProgress }: MeasureOptions,
): AsyncGenerator<Uint8Array, void, undefined> {
  const type = "snapshotProgress";
  let { bytes } = start;
  let reportedAt = clock.now();
  for await (const chunk of chunks) {
    const now = clock.now();
    if (now - reportedAt >= REPORT_MS) {
      reportedAt = now;
      onProgress({ type, ...start, bytes });
    }
    yield chunk;
    bytes += chunk.length;
  }
  onProgress({ type, ...start, bytes, total: bytes });
}
