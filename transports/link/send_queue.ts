/**
 * The frames that wait for one connection.
 *
 * @module
 */
import {
  envelopeBytes,
  envelopesBytes,
  isUrgent,
} from "../../src/contracts/envelopes.ts";
import type { Envelope } from "../../src/contracts/transport.ts";
import type { GroupId } from "../../src/core/types.ts";

/** A group's part of a batch ends with the message that reaches this size. */
const BATCH_BYTES = 64 << 10;

type QueuedFrame = readonly Envelope[];

export class SendQueue {
  #frames: QueuedFrame[] = [];
  #bytes = 0;

  get length(): number {
    return this.#frames.length;
  }

  get bytes(): number {
    return this.#bytes;
  }

  push(frame: QueuedFrame): void {
    this.#frames.push(frame);
    this.#bytes += envelopesBytes(frame);
  }

  dropOldest(): void {
    this.#bytes -= envelopesBytes(this.#frames.shift() ?? []);
  }

  clear(): void {
    this.#frames = [];
    this.#bytes = 0;
  }

  /**
   * Removes the oldest messages of each group, so that one group's backlog does not
   * hold up the others (H110).
   */
  takeBatch(): QueuedFrame[] {
    if (this.#bytes <= BATCH_BYTES) {
      this.#bytes = 0;
      return this.#frames.splice(0);
    }
    const sizes = new Map<GroupId, number>();
    return this.#take((envelope) => {
      const bytes = sizes.get(envelope.group) ?? 0;
      sizes.set(envelope.group, bytes + envelopeBytes(envelope));
      return bytes < BATCH_BYTES;
    });
  }

  takeUrgent(): QueuedFrame[] {
    return this.#take(isUrgent);
  }

  #take(isTaken: (envelope: Envelope) => boolean): QueuedFrame[] {
    const frames: QueuedFrame[] = [];
    for (const frame of this.#frames.splice(0)) {
      const taken: Envelope[] = [];
      const left: Envelope[] = [];
      for (const envelope of frame) {
        (isTaken(envelope) ? taken : left).push(envelope);
      }
      if (taken.length > 0) frames.push(taken);
      if (left.length > 0) this.#frames.push(left);
      this.#bytes -= envelopesBytes(taken);
    }
    return frames;
  }
}
