/**
 * Combines all messages that a turn sends to the same address into one frame,
 * unless they are too large.
 *
 * @module
 */
import { envelopeBytes } from "../../contracts/envelopes.ts";
import type { Envelope, Transport } from "../../contracts/transport.ts";

/**
 * A congested transport drops whole frames. The limit keeps other groups'
 * heartbeats from being dropped along with one group's bulk data (H110).
 */
const MAX_FRAME_BYTES = 4 << 20;

/** A frame that is being filled. */
interface OutboundFrame {
  readonly address: string;
  readonly envelopes: Envelope[];
  /** Approximate size of the envelopes. */
  bytes: number;
}

/** Called with the messages of a frame that could not be sent. */
type FrameDropped = (envelopes: readonly Envelope[]) => void;

/** Collects the messages that a turn sends to other hosts. */
export class Outbox {
  readonly #transport: Pick<Transport, "send">;
  readonly #onDropped: FrameDropped;
  /** Frames in the order in which they were created. */
  #frames: OutboundFrame[] = [];
  /** The frame that is being filled, by address. */
  readonly #open = new Map<string, OutboundFrame>();
  #frameCount = 0;

  constructor(transport: Pick<Transport, "send">, onDropped: FrameDropped) {
    this.#transport = transport;
    this.#onDropped = onDropped;
  }

  /** Number of frames passed to the transport. */
  get frameCount(): number {
    return this.#frameCount;
  }

  add(address: string, envelope: Envelope): void {
    const bytes = envelopeBytes(envelope);
    let frame = this.#open.get(address);
    if (frame === undefined || frame.bytes + bytes > MAX_FRAME_BYTES) {
      frame = { address, envelopes: [], bytes: 0 };
      this.#open.set(address, frame);
      this.#frames.push(frame);
    }
    // Only proposals need ordering. Raft tolerates the loss and reordering of
    // other messages.
    const isOrdered = envelope.message.type === "propose";
    frame.envelopes.push(isOrdered ? { ...envelope, isOrdered } : envelope);
    frame.bytes += bytes;
  }

  flush(): void {
    if (this.#frames.length === 0) return;
    const frames = this.#frames;
    this.#frames = [];
    this.#open.clear();
    for (const { address, envelopes } of frames) {
      this.#frameCount++;
      if (this.#transport.send(address, envelopes)) continue;
      this.#onDropped(envelopes);
    }
  }
}
