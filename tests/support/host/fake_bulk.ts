/**
 * Snapshot transfers that the test controls.
 *
 * @module
 */
import { unlessAborted } from "../../../src/util/aborts.ts";
import type {
  SnapshotTransfer,
  TransportHandler,
} from "../../../src/contracts/transport.ts";

/** A running or finished snapshot transfer. */
export interface FakeTransfer {
  readonly from: string;
  readonly to: string;
  readonly transfer: Omit<SnapshotTransfer, "chunks">;
  /** Number of chunks received. */
  chunkCount: number;
  /** The offset that the receiver has requested. */
  fromOffset: number;
  state: "running" | "taken" | "failed";
  /** Why the transfer failed. */
  error: unknown;
}

/** Transfers snapshots. A test can pause or break each transfer. */
export class FakeBulk {
  /** All transfers so far. */
  readonly transfers: FakeTransfer[] = [];
  /** While true, running transfers wait before their next chunk. */
  isHeld = false;
  /** If this returns true, the transfer breaks before its next chunk. */
  breaks: (transfer: FakeTransfer) => boolean = () => false;
  #held: (() => void)[] = [];

  /** Continues all waiting transfers. */
  release(): void {
    this.isHeld = false;
    for (const pass of this.#held.splice(0)) pass();
  }

  /** Lets every waiting transfer deliver one chunk. */
  step(): void {
    for (const pass of this.#held.splice(0)) pass();
  }

  /** The running transfers. */
  get running(): FakeTransfer[] {
    return this.transfers.filter(({ state }) => state === "running");
  }

  /** Transfers a snapshot to a host. */
  async carry(
    to: { readonly address: string; readonly handler: TransportHandler },
    from: { readonly address: string; readonly storageId: string | null },
    { chunks, ...transfer }: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    const record: FakeTransfer = {
      from: from.address,
      to: to.address,
      transfer,
      chunkCount: 0,
      fromOffset: 0,
      state: "running",
      error: undefined,
    };
    this.transfers.push(record);
    const progress = { isWhole: false };
    const handed = (fromOffset = 0) => {
      record.fromOffset = fromOffset;
      return this.#chunks(record, chunks(fromOffset), { signal, progress });
    };
    try {
      const taken = to.handler.snapshot?.(
        from.address,
        { ...transfer, chunks: handed },
        from.storageId,
      );
      await unlessAborted(taken ?? Promise.resolve(), signal);
      if (!progress.isWhole) throw new Error("Some chunks were not read");
      record.state = "taken";
    } catch (error) {
      record.state = "failed";
      record.error = error;
      throw error;
    }
  }

  async *#chunks(
    record: FakeTransfer,
    chunks: AsyncIterable<Uint8Array>,
    { progress, signal }: {
      readonly progress: { isWhole: boolean };
      readonly signal: AbortSignal;
    },
  ): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      while (this.isHeld && !signal.aborted) {
        await unlessAborted(
          new Promise<void>((pass) => this.#held.push(pass)),
          signal,
        );
        break;
      }
      if (this.breaks(record)) throw new Error("The connection broke");
      record.chunkCount++;
      yield new Uint8Array(chunk);
    }
    if (this.breaks(record)) throw new Error("The connection broke");
    progress.isWhole = true;
  }
}
