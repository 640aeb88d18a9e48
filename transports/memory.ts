/**
 * Transports within one process, for tests and single-process clusters. The
 * network between them can be partitioned.
 *
 * @module
 */
import * as z from "zod/mini";
import { unlessAborted } from "../src/util/aborts.ts";
import { copyEnvelope, envelopesBytes } from "../src/contracts/envelopes.ts";
import { isRaftError, RaftError } from "../src/contracts/errors.ts";
import {
  callback,
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../src/codec/options.ts";
import {
  decodeFrame,
  encodeFrame,
  PROTOCOL_VERSIONS,
} from "../src/codec/wire.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
  TransportIdentity,
} from "../src/contracts/transport.ts";

/** Options of a {@linkcode MemoryNetwork}. All have defaults. */
export interface MemoryNetworkOptions {
  /**
   * Runs `deliver` after the current call has returned. At most one `deliver`
   * is pending. By default, `deliver` runs in a separate task, so that timers
   * and I/O can run in between.
   *
   * @ignore
   */
  readonly schedule?: ((deliver: () => void) => void) | undefined;
  /**
   * Whether to encode and decode every frame, as a real network does. By
   * default, messages are only copied.
   *
   * @ignore
   */
  readonly wire?: boolean | undefined;
  /**
   * Resource limits.
   *
   * These options carry no compatibility promise: any release may change them.
   */
  readonly tuning?: {
    /**
     * Maximum number of bytes queued for one receiver. If a frame would exceed
     * this limit, `send` returns `false`.
     *
     * @default {32 MiB}
     */
    readonly maxQueueBytes?: number | undefined;
  } | undefined;
}

/** Options of one transport. */
export interface MemoryTransportOptions {
  /**
   * Range of protocol versions to use. Default: all supported versions.
   *
   * @ignore
   */
  readonly protocol?:
    | { readonly min: number; readonly max: number }
    | undefined;
}

const NETWORK_OPTIONS = z.strictObject(
  {
    schedule: z.optional(callback<(deliver: () => void) => void>()),
    wire: z._default(z.boolean(), false),
    tuning: z.prefault(
      z.strictObject({
        maxQueueBytes: z._default(wholeNumber(), 32 << 20),
      }),
      {},
    ),
  } satisfies OptionShape<MemoryNetworkOptions>,
);

const TRANSPORT_OPTIONS = z.strictObject(
  {
    protocol: z._default(
      z.strictObject({ min: wholeNumber(), max: wholeNumber() }),
      PROTOCOL_VERSIONS,
    ),
  } satisfies OptionShape<MemoryTransportOptions>,
);

/** A started transport. */
interface Endpoint {
  readonly identity: TransportIdentity;
  readonly handler: TransportHandler;
  /** Peers that were reported to the handler as connected. */
  readonly connected: Map<string, Endpoint>;
  readonly protocol: { readonly min: number; readonly max: number };
  /** Number of bytes that wait for delivery to this endpoint. */
  queuedBytes: number;
  isClosed: boolean;
}

/**
 * An in-memory network that connects the members in one process, for tests.
 *
 * Give each member its own `transport()`. Addresses are only names, and no port
 * is opened. Messages arrive asynchronously and in order, until you inject
 * faults with `partition` or `block`.
 *
 * `startTestCluster` creates one for you as `cluster.network`. See
 * `docs/guides/testing.md`.
 *
 * @example Isolate a member
 * ```ts
 * import { MemoryNetwork } from "@balsa/raft/testing";
 *
 * const network = new MemoryNetwork();
 * const transport = network.transport(); // Pass it to `startMember`.
 *
 * network.partition(["a:1"], ["b:1", "c:1"]);
 * console.log(network.isBlocked("a:1", "b:1")); // true
 * network.heal();
 * ```
 */
export class MemoryNetwork {
  readonly #endpoints = new Map<string, Endpoint>();
  readonly #options: z.output<typeof NETWORK_OPTIONS>;
  /** Blocked links, as `from to`. */
  readonly #cut = new Set<string>();
  /** Pending deliveries in order. */
  #queue: (() => void)[] = [];
  #isScheduled = false;
  /**
   * The message channel that schedules deliveries. It is open only while the
   * network has transports.
   */
  #hop: MessageChannel | undefined;

  /**
   * Creates a network.
   *
   * @throws {RangeError} If `tuning.maxQueueBytes` is not a positive integer.
   */
  constructor(options: MemoryNetworkOptions = {}) {
    this.#options = parseOptions(
      "Cannot create a network",
      NETWORK_OPTIONS,
      options,
    );
  }

  /** Creates a transport on this network. */
  transport(options: MemoryTransportOptions = {}): Transport {
    const { protocol } = parseOptions(
      "Cannot create a transport",
      TRANSPORT_OPTIONS,
      options,
    );
    return new MemoryTransport({
      start: (identity, handler) => this.#attach(identity, handler, protocol),
      detach: (endpoint) => this.#detach(endpoint),
      send: (from, to, envelopes) => this.#send(from, to, envelopes),
      find: (from, to) => this.#find(from, to),
      later: (report) => this.#later(report),
    });
  }

  /**
   * Splits the network into groups of addresses. Blocks all links between
   * different groups.
   */
  partition(...groups: readonly (readonly string[])[]): void {
    groups.forEach((left, at) => {
      for (const right of groups.slice(at + 1)) {
        for (const a of left) {
          for (const b of right) {
            this.block(a, b);
            this.block(b, a);
          }
        }
      }
    });
  }

  /**
   * Blocks the link from one address to another. The opposite direction still
   * works.
   */
  block(from: string, to: string): void {
    this.#cut.add(`${from} ${to}`);
    this.#reportSilence(from, to);
  }

  /** Returns true if the link from one address to another is blocked. */
  isBlocked(from: string, to: string): boolean {
    return this.#cut.size > 0 && this.#cut.has(`${from} ${to}`);
  }

  /** Unblocks all links. */
  heal(): void {
    this.#cut.clear();
  }

  /**
   * Delivers raw bytes to `to` as a frame from `from`. The receiver refuses
   * invalid frames, as it does with a network transport.
   */
  inject(from: string, to: string, frame: Uint8Array): void {
    const target = this.#endpoints.get(to);
    const sender = this.#endpoints.get(from)?.identity ?? { address: from };
    if (target !== undefined) {
      this.#later(() => deliverFrame(target, sender, frame));
    }
  }

  #attach(
    identity: TransportIdentity,
    handler: TransportHandler,
    protocol: Endpoint["protocol"],
  ): Endpoint {
    if (this.#endpoints.has(identity.address)) {
      throw new RaftError(
        "listenFailed",
        `Cannot listen on ${identity.address}: it is in use`,
      );
    }
    const endpoint: Endpoint = {
      identity,
      handler,
      protocol,
      connected: new Map(),
      queuedBytes: 0,
      isClosed: false,
    };
    this.#endpoints.set(identity.address, endpoint);
    return endpoint;
  }

  #detach(endpoint: Endpoint): void {
    endpoint.isClosed = true;
    this.#endpoints.delete(endpoint.identity.address);
    for (const other of this.#endpoints.keys()) {
      this.#reportSilence(endpoint.identity.address, other);
    }
    if (this.#endpoints.size > 0) return;
    this.#hop?.port1.close();
    this.#hop = undefined;
    this.#queue = [];
    this.#isScheduled = false;
  }

  /**
   * Stands in for the pings of a real transport. A quiesced group sends nothing,
   * and so would never notice a lost peer (H107).
   */
  #reportSilence(from: string, to: string): void {
    const target = this.#endpoints.get(to);
    // The next message that gets through reports the connection again.
    if (!target?.connected.delete(from)) return;
    this.#later(() => {
      if (target.isClosed) return;
      target.handler.peerState(from, {
        type: "unreachable",
        reason: "silent",
        refused: false,
        isOpen: true,
      });
    });
  }

  /** Returns the peer, or the reason why it cannot be reached. */
  #find(from: Endpoint, to: string): Endpoint | UnreachableReason {
    if (this.isBlocked(from.identity.address, to)) {
      return { type: "unreachable", reason: "cut off", refused: false };
    }
    const target = this.#endpoints.get(to);
    if (target === undefined) {
      return { type: "unreachable", reason: "refused", refused: true };
    }
    const refusal = findRefusal(from, target);
    if (refusal === undefined) return target;
    const [code, reason] = refusal;
    const { address } = from.identity;
    this.#later(() => {
      if (!target.isClosed) target.handler.refused(address, code, reason);
    });
    return { type: "handshakeRefused", reason };
  }

  #send(
    from: Endpoint,
    target: Endpoint,
    envelopes: readonly Envelope[],
  ): boolean {
    const bytes = envelopesBytes(envelopes);
    const queued = target.queuedBytes;
    // An empty queue accepts any size, or oversized commands could never be sent.
    if (queued > 0 && queued + bytes > this.#options.tuning.maxQueueBytes) {
      return false;
    }
    const deliver = this.#delivery(from, target, envelopes);
    if (deliver === undefined) return false;
    target.queuedBytes += bytes;
    this.#later(() => {
      target.queuedBytes -= bytes;
      deliver();
    });
    return true;
  }

  /**
   * Copies the messages immediately. Returns `undefined` if the frame is too
   * large.
   */
  #delivery(
    from: Endpoint,
    target: Endpoint,
    envelopes: readonly Envelope[],
  ): (() => void) | undefined {
    const { identity } = from;
    if (!this.#options.wire) {
      const copies = envelopes.map(copyEnvelope);
      return () => deliver(target, identity, copies);
    }
    try {
      const frame = encodeFrame(envelopes);
      return () => deliverFrame(target, identity, frame);
    } catch (error) {
      if (isRaftError(error, "frameTooLarge")) return undefined;
      throw error;
    }
  }

  #later(deliver: () => void): void {
    this.#queue.push(deliver);
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    const { schedule } = this.#options;
    if (schedule === undefined) this.#wake();
    else schedule(() => this.#deliverAll());
  }

  /**
   * Schedules a delivery with a message port. The delivery runs after I/O, but
   * without the delay of a timer.
   */
  #wake(): void {
    if (this.#hop === undefined) {
      this.#hop = new MessageChannel();
      this.#hop.port1.onmessage = () => this.#deliverAll();
    }
    this.#hop.port2.postMessage(null);
  }

  /**
   * Delivers the queued frames. Frames that are sent meanwhile wait for the
   * next call.
   */
  #deliverAll(): void {
    const queue = this.#queue;
    this.#queue = [];
    this.#isScheduled = false;
    for (const deliver of queue) deliver();
  }
}

/** The reason why a peer cannot be reached. */
type UnreachableReason = Exclude<PeerState, { readonly type: "connected" }>;

/** The part of the network that a transport uses. */
interface NetworkAccess {
  start(identity: TransportIdentity, handler: TransportHandler): Endpoint;
  detach(endpoint: Endpoint): void;
  send(
    from: Endpoint,
    to: Endpoint,
    envelopes: readonly Envelope[],
  ): boolean;
  find(from: Endpoint, to: string): Endpoint | UnreachableReason;
  /** Reports an event in a later task, as a real network does. */
  later(report: () => void): void;
}

/** The transport of one host. */
class MemoryTransport implements Transport {
  readonly #network: NetworkAccess;
  #endpoint: Endpoint | undefined;
  #isClosed = false;
  readonly #closing = new AbortController();
  readonly #transfers = new Set<Promise<void>>();

  constructor(network: NetworkAccess) {
    this.#network = network;
  }

  // deno-lint-ignore require-await -- errors must become rejections
  async start(
    identity: TransportIdentity,
    handler: TransportHandler,
  ): Promise<void> {
    if (this.#endpoint !== undefined || this.#isClosed) {
      throw new RaftError(
        "stopped",
        "Cannot start the transport: it was started or closed before",
      );
    }
    this.#endpoint = this.#network.start(identity, handler);
  }

  send(address: string, envelopes: readonly Envelope[]): boolean {
    const endpoint = this.#endpoint;
    if (endpoint === undefined || this.#isClosed) return false;
    const target = this.#reach(endpoint, address);
    if (target === undefined) return false;
    return this.#network.send(endpoint, target, envelopes);
  }

  async sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    const endpoint = this.#endpoint;
    if (endpoint === undefined || this.#isClosed) throw stopped();
    if (signal.aborted) throw signal.reason;
    const target = this.#reach(endpoint, address);
    const snapshot = target?.handler.snapshot?.bind(target.handler);
    if (snapshot === undefined) {
      throw unreachable(address, "the host does not accept snapshots");
    }
    const closing = this.#closing.signal;
    let isWhole = false;
    const check = () => {
      signal.throwIfAborted();
      closing.throwIfAborted();
      if (this.#network.find(endpoint, address) === target) return;
      throw unreachable(address, "the connection was lost");
    };
    async function* chunks(fromOffset = 0) {
      for await (const chunk of transfer.chunks(fromOffset)) {
        check();
        // The receiver may keep the chunk (H121).
        yield new Uint8Array(chunk);
      }
      isWhole = true;
    }
    const { address: from, storageId } = endpoint.identity;
    const whole = { ...transfer, chunks };
    const taken = snapshot(from, whole, storageId ?? null);
    const settled = taken.catch(() => {});
    this.#transfers.add(settled);
    try {
      await unlessAborted(unlessAborted(taken, signal), closing);
      check();
      if (isWhole) return;
      throw unreachable(address, "the host did not read all of it");
    } finally {
      this.#transfers.delete(settled);
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#closing.abort(stopped());
    if (this.#endpoint !== undefined && !this.#endpoint.isClosed) {
      this.#network.detach(this.#endpoint);
    }
    await Promise.all(this.#transfers);
  }

  /** Returns the peer if it can be reached. Reports changes to the handler. */
  #reach(endpoint: Endpoint, address: string): Endpoint | undefined {
    const found = this.#network.find(endpoint, address);
    if ("type" in found) {
      endpoint.connected.delete(address);
      this.#reportState(endpoint, address, found);
      return undefined;
    }
    if (endpoint.connected.get(address) !== found) {
      endpoint.connected.set(address, found);
      const { clientAddress = null, storageId = null } = found.identity;
      this.#reportState(endpoint, address, {
        type: "connected",
        clientAddress,
        storageId,
      });
    }
    return found;
  }

  #reportState(endpoint: Endpoint, address: string, state: PeerState): void {
    this.#network.later(() => {
      if (!this.#isClosed) endpoint.handler.peerState(address, state);
    });
  }
}

/** The sender of a frame. */
type FrameSender = Pick<TransportIdentity, "address" | "storageId">;

function unreachable(address: string, why: string): RaftError {
  const message = `Cannot send a snapshot to ${address}: ${why}`;
  return new RaftError("unreachable", message);
}

function stopped(): RaftError {
  return new RaftError(
    "stopped",
    "Cannot send a snapshot: the transport is not running",
  );
}

function findRefusal(
  from: Endpoint,
  target: Endpoint,
): readonly [string, string] | undefined {
  const { address, deployment } = from.identity;
  if (
    from.protocol.max < target.protocol.min ||
    from.protocol.min > target.protocol.max
  ) {
    return ["wrongVersion", `${address} supports no common protocol version`];
  }
  if (deployment !== target.identity.deployment) {
    return ["wrongDeployment", `${address} belongs to "${deployment}"`];
  }
  return undefined;
}

function deliver(
  target: Endpoint,
  from: FrameSender,
  envelopes: readonly Envelope[],
): void {
  if (target.isClosed) return;
  const { address, storageId } = from;
  try {
    target.handler.receive(address, envelopes, storageId ?? null);
  } catch (error) {
    // An error in one host must not stop deliveries to other hosts (H125).
    target.handler.refused(address, "handlerFailed", String(error));
  }
}

function deliverFrame(
  target: Endpoint,
  from: FrameSender,
  frame: Uint8Array,
): void {
  if (target.isClosed) return;
  let envelopes: Envelope[];
  try {
    envelopes = decodeFrame(frame);
  } catch (error) {
    if (!isRaftError(error)) throw error;
    return target.handler.refused(from.address, error.code, error.message);
  }
  deliver(target, from, envelopes);
}
