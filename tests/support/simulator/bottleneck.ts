/**
 * The bandwidth and the queue of the links between simulated machines.
 *
 * @module
 */
import type { VirtualTime } from "../../../src/simulator/base/virtual_time.ts";
import type { Link } from "../../../src/simulator/platform/network.ts";

/** Bytes per millisecond at 1 Mbit/s. */
export const MBIT = 125;
const MIN_SEGMENT_BYTES = 1_460;
/** Segments grow with the bandwidth, so that fast links cost no more events. */
const SEGMENT_MS = 10;

export interface Capacity {
  /** `Infinity` for an unlimited link. */
  readonly bytesPerMs: number;
  /** Time that a full queue takes to drain. */
  readonly queueMs: number;
}

/** One direction of a connection. */
export interface Flow {
  readonly unsentBytes: number;
  /** The next `bytes` have entered the queue, and leave it after `delayMs`. */
  sent(bytes: number, delayMs: number): void;
}

/**
 * A FIFO queue that all connections from one machine to another share.
 * Congestion control is ideal: flows take turns to keep the queue full, and
 * never overflow it.
 */
export class Bottleneck {
  capacity: Capacity;
  /** Number of bytes that the receiving processes have read. */
  deliveredBytes = 0;
  readonly #time: VirtualTime;
  /** Flows that wait for room, in the order of their turns. */
  readonly #flows = new Set<Flow>();
  #emptyAt = 0;

  constructor(time: VirtualTime, capacity: Capacity) {
    this.#time = time;
    this.capacity = capacity;
  }

  /** The queueing delay of a packet that is sent now. */
  get delayMs(): number {
    return Math.max(0, this.#emptyAt - this.#time.now);
  }

  /** Sends the unsent bytes of a flow as soon as there is room. */
  send(flow: Flow): void {
    const isScheduled = this.#flows.size > 0;
    this.#flows.add(flow);
    if (!isScheduled) this.#fill();
  }

  #fill(): void {
    const { bytesPerMs, queueMs } = this.capacity;
    const segmentBytes = Math.max(MIN_SEGMENT_BYTES, SEGMENT_MS * bytesPerMs);
    // Also iterates over the flows that are added again.
    for (const flow of this.#flows) {
      const waitMs = this.delayMs - queueMs;
      if (waitMs > 0) {
        return this.#time.later(waitMs, { type: "queue" }, () => this.#fill());
      }
      this.#flows.delete(flow);
      const bytes = Math.min(flow.unsentBytes, segmentBytes);
      if (bytes === 0) continue;
      this.#emptyAt = this.#time.now + this.delayMs + bytes / bytesPerMs;
      flow.sent(bytes, Math.floor(this.delayMs));
      if (flow.unsentBytes > 0) this.#flows.add(flow);
    }
  }
}

/** Returns a function that looks up the bottleneck of a link. */
export function newBottlenecks(
  time: VirtualTime,
  capacity: Capacity,
): (link: Link) => Bottleneck {
  const all = new Map<string, Bottleneck>();
  return ({ from, to }) => {
    const key = `${from}>${to}`;
    const bottleneck = all.get(key) ?? new Bottleneck(time, capacity);
    all.set(key, bottleneck);
    return bottleneck;
  };
}
