/**
 * A network that delivers only when the test requests it.
 *
 * @module
 */
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
  TransportIdentity,
} from "../../../src/contracts/transport.ts";
import { FakeBulk } from "./fake_bulk.ts";

/** A frame that is being sent. */
export interface FakeFrame {
  readonly from: string;
  readonly to: string;
  readonly envelopes: readonly Envelope[];
  /** Replaces the id of the sender's data directory. */
  readonly storageId?: string | undefined;
}

export class FakeNetwork {
  readonly #handlers = new Map<string, TransportHandler>();
  #queue: FakeFrame[] = [];
  #cut = new Set<string>();
  /** Links that lose all frames, as `from to`. */
  readonly #broken = new Set<string>();
  /** Links whose sender was told that it cannot reach the receiver. */
  readonly #lost = new Set<string>();
  /** Addresses of crashed processes that were not restarted. */
  readonly #dead = new Set<string>();
  /** True if hosts send the id of their data directory at the handshake. */
  sendsStorageIds = false;
  readonly #storageIds = new Map<string, string>();
  /** All frames so far. */
  readonly sent: FakeFrame[] = [];
  /** If this returns true, the frame is lost. */
  drop: (frame: FakeFrame) => boolean = () => false;
  /** Called for every frame when it is queued. */
  onSend: (frame: FakeFrame) => void = () => {};
  /** Addresses whose queue is full. */
  readonly full: Set<string> = new Set<string>();
  /** The addresses behind each DNS name. */
  readonly names: Map<string, readonly string[]> = new Map();
  /** Why each lookup leaves out some hosts, if it does. */
  leftOut: string | undefined;
  /** The snapshot transfers. */
  readonly bulk: FakeBulk = new FakeBulk();

  /** Passed to new transports. The test itself reports the results of dials. */
  idleMs: number | undefined;

  transport(): Transport {
    let own = "";
    let storageId: string | null = null;
    return {
      idleMs: this.idleMs,
      maxCommandBytes: 16 << 20,
      start: (identity: TransportIdentity, handler: TransportHandler) => {
        own = identity.address;
        this.#dead.delete(own);
        storageId = identity.storageId ?? null;
        if (storageId !== null) this.#storageIds.set(own, storageId);
        this.#handlers.set(own, handler);
        return Promise.resolve();
      },
      send: (to: string, envelopes: readonly Envelope[]) => {
        if (this.full.has(to) || this.#dead.has(own)) return false;
        this.#reconnect(own, to);
        const frame = { from: own, to, envelopes };
        this.sent.push(frame);
        this.onSend(frame);
        this.#queue.push(frame);
        return true;
      },
      sendSnapshot: (to, transfer, signal) => {
        const handler = this.#handlers.get(to);
        if (handler === undefined || this.#isCut(own, to)) {
          return Promise.reject(new Error(`There is no host at ${to}`));
        }
        return this.bulk.carry(
          { address: to, handler },
          { address: own, storageId },
          transfer,
          signal,
        );
      },
      resolve: (name, onLeftOut) => {
        if (this.leftOut !== undefined) onLeftOut?.(this.leftOut);
        const addresses = this.names.get(name);
        return addresses === undefined
          ? Promise.reject(new Error("no such name"))
          : Promise.resolve(addresses);
      },
      close: () => {
        this.#handlers.delete(own);
        return Promise.resolve();
      },
    };
  }

  /** Cuts off a host in both directions. */
  isolate(address: string): void {
    this.#cut.add(address);
  }

  /**
   * Cuts one direction of a link. The sender notices this at once. After
   * `heal`, its next frame connects it again.
   */
  breakLink(from: string, to: string): void {
    const link = `${from} ${to}`;
    this.#broken.add(link);
    this.#lost.add(link);
    const reason = "timed out";
    this.peerState(from, to, { type: "unreachable", reason, refused: false });
  }

  /** Simulates a crashed process, which sends and receives nothing more. */
  unplug(address: string): void {
    this.#handlers.delete(address);
    this.#dead.add(address);
  }

  /** Reconnects all hosts and stops losing frames. */
  heal(): void {
    this.#cut.clear();
    this.#broken.clear();
    this.drop = () => false;
  }

  /** Lets an empty member at `address` catch up, but not as far as `index`. */
  dropEntries(address: string, index: number): void {
    let hasBegun = false;
    this.drop = (frame) => {
      // The probes that find the start of its log must arrive.
      hasBegun ||= frame.envelopes.some(({ message }) =>
        message.type === "appendEntries" && message.prevLogIndex === 0
      );
      if (!hasBegun) return false;
      const envelopes = frame.envelopes.filter(({ message }) =>
        frame.to !== address || message.type !== "appendEntries" ||
        (message.entries.at(-1)?.index ?? 0) < index
      );
      if (envelopes.length === frame.envelopes.length) return false;
      this.#queue.push({ ...frame, envelopes });
      return true;
    };
  }

  /** Sends a frame as if `from` were the verified address of its sender. */
  inject(
    from: string,
    to: string,
    envelopes: readonly Envelope[],
    storageId?: string,
  ): void {
    this.#queue.push({ from, to, envelopes, storageId });
  }

  /** Sends a snapshot as if `from` were the verified address of its sender. */
  injectSnapshot(
    from: string,
    to: string,
    transfer: SnapshotTransfer,
  ): Promise<void> {
    const handler = this.#handlers.get(to);
    if (handler === undefined) throw new Error(`There is no host at ${to}`);
    return this.bulk.carry(
      { address: to, handler },
      { address: from, storageId: null },
      transfer,
      new AbortController().signal,
    );
  }

  /** Reports the state of the connection to `peer` to the host at `to`. */
  peerState(to: string, peer: string, state: PeerState): void {
    this.#handlers.get(to)?.peerState(peer, state);
  }

  /** Reports a refused connection to the host at `to`. */
  refuse(to: string, remote: string, reason: string, address?: string): void {
    const code = "wrongDeployment";
    this.#handlers.get(to)?.refused(remote, code, reason, address);
  }

  /** Delivers all queued frames. Returns true if there were any. */
  deliver(): boolean {
    const frames = this.#queue;
    this.#queue = [];
    for (const frame of frames) {
      if (this.#isCut(frame.from, frame.to)) continue;
      if (!this.drop(frame)) this.deliverFrame(frame);
    }
    return frames.length > 0;
  }

  /** Delivers one frame now, for example one that `drop` has held back. */
  deliverFrame({ envelopes, from, storageId, to }: FakeFrame): void {
    this.#handlers.get(to)?.receive(
      from,
      envelopes,
      this.sendsStorageIds
        ? storageId ?? this.#storageIds.get(from) ?? null
        : null,
    );
  }

  #isCut(from: string, to: string): boolean {
    return this.#cut.has(from) || this.#cut.has(to) ||
      this.#broken.size > 0 && this.#broken.has(`${from} ${to}`);
  }

  #reconnect(from: string, to: string): void {
    const link = `${from} ${to}`;
    if (this.#isCut(from, to) || !this.#lost.delete(link)) return;
    const [clientAddress, storageId] = [null, null];
    this.peerState(from, to, { type: "connected", clientAddress, storageId });
  }
}

export const LOST = {
  type: "unreachable",
  refused: true,
  reason: "refused",
} as const;
export const FOUND = {
  type: "connected",
  clientAddress: null,
  storageId: null,
} as const;
