/**
 * The simulated network between hosts, as a transport for each host.
 *
 * @module
 */
import { copyEnvelope } from "../../contracts/envelopes.ts";
import type { MemberId } from "../../core/types.ts";
import { RaftError } from "../../contracts/errors.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
  TransportIdentity,
} from "../../contracts/transport.ts";
import type { MarkCounter } from "../base/marks.ts";
import { SimIdleLinks } from "./idle_links.ts";
import type { Link, Packet, SimNetwork } from "./network.ts";
import type { SimOptions } from "../options/options.ts";
import type { SimRandom } from "../base/prng.ts";
import type { SimProcess } from "./process.ts";
import type { VirtualTime } from "../base/virtual_time.ts";

/**
 * Fraction of undeliverable packets whose sender is told that the receiver is
 * unreachable.
 */
const NOTICED_RATE = 0.1;
/**
 * Fraction of crashes that peers see as a broken connection rather than as
 * silence.
 */
const REFUSED_RATE = 0.7;
/** Maximum time until a host learns that it has lost a connection. */
const MAX_REDIAL_MS = 100;
/** Time between two attempts to reach a peer. */
const RETRY_MS = 500;
/** Time without a pong after which a peer is reported as late. */
const LATE_MS = 1_000;

/**
 * Splits each snapshot chunk this many ways. Most simulated snapshots are a
 * single chunk, and could otherwise never be interrupted.
 */
const CHUNK_SPLITS = 4;

type LossReason = "refused" | "timed out";

/** A process that is connected to the network. */
interface SimEndpoint {
  readonly process: SimProcess;
  readonly identity: TransportIdentity;
  readonly handler: TransportHandler;
  /** Hosts that this process considers unreachable. */
  readonly lost: Set<MemberId>;
  /** Addresses that refused this process's last connection attempt. */
  readonly refused: Set<string>;
  /** Addresses whose connection state this process has been told. */
  readonly reported: Set<string>;
}

interface SentFrame {
  /** The address that the sender used. */
  readonly address: string;
  readonly envelope: Envelope;
  readonly from: SimEndpoint;
  /** `undefined` if no process listened at the address. */
  to: SimEndpoint | undefined;
  /** True while a hibernating receiver wakes up and `to` is still unknown. */
  wakes: boolean;
  /** True after one of the copies has arrived. */
  hasArrived: boolean;
}

export interface HostNetwork {
  transport(host: MemberId, user: SimProcess): Transport;
  /**
   * Called when the process of a host was killed. Other hosts may then see
   * broken connections.
   */
  crashed(host: MemberId): void;
  /** Called when a process freezes. A network with real pings needs no hint. */
  paused?(host: MemberId): void;
}

export interface WiringParts {
  readonly options: SimOptions;
  readonly time: VirtualTime;
  readonly network: SimNetwork;
  readonly random: SimRandom;
  readonly marks: MarkCounter;
  /** Returns the maximum latency of a snapshot chunk. */
  readonly chunkMs: () => number;
  /** Called with each message when it is sent. */
  readonly onSend: (from: MemberId, envelope: Envelope) => void;
  /** Called with each message before it is delivered. */
  readonly onArrival: (packet: Packet) => void;
}

/** The default network; see {@linkcode addressOf} for the addresses. */
export class Wiring implements HostNetwork {
  readonly links: SimIdleLinks;
  readonly #parts: WiringParts;
  readonly #endpoints = new Map<MemberId, SimEndpoint>();
  /** Messages that were sent and may still arrive. */
  readonly #sent = new WeakMap<Envelope["message"], SentFrame>();

  constructor(parts: WiringParts) {
    this.#parts = parts;
    this.links = new SimIdleLinks(parts.time, parts.options.host.idleMs);
  }

  transport(host: MemberId, process: SimProcess): Transport {
    let isClosed = false;
    return {
      idleMs: this.links.idleMs,
      start: (identity, handler) => {
        if (isClosed) {
          const message = "Cannot start: the transport is closed";
          return Promise.reject(new RaftError("stopped", message));
        }
        this.#endpoints.set(host, {
          process,
          identity,
          handler,
          lost: new Set(),
          refused: new Set(),
          reported: new Set(),
        });
        this.links.reset(host);
        return Promise.resolve();
      },
      send: (address, envelopes) => {
        const own = this.#endpoints.get(host);
        if (own?.process !== process) return false;
        const link = { from: host, to: hostAt(address) };
        if (this.links.use(link)) this.#dial(own, address, link);
        if (own.lost.has(link.to)) return false;
        // After a refused connection, any frame triggers a reconnect, even an
        // empty one.
        if (
          this.#endpointAt(address) !== undefined && own.refused.delete(address)
        ) this.#retry(host, link.to, own);
        for (const envelope of envelopes) {
          this.#send(own, address, envelope, link);
        }
        return true;
      },
      sendSnapshot: (address, transfer, signal) =>
        this.#sendSnapshot(host, address, { transfer, signal }),
      close: () => {
        isClosed = true;
        if (this.#endpoints.get(host)?.process === process) {
          this.#endpoints.delete(host);
        }
        return Promise.resolve();
      },
    };
  }

  crashed(host: MemberId): void {
    const { random } = this.#parts;
    this.#endpoints.delete(host);
    this.links.release(host);
    if (!random.chance(REFUSED_RATE)) return;
    for (const other of this.#endpoints.keys()) {
      if (!this.links.isOpen({ from: other, to: host })) continue;
      if (random.chance(0.5)) this.#lose(other, host, "refused");
    }
  }

  paused(to: MemberId): void {
    const target = this.#endpoints.get(to);
    for (const [from, own] of this.#endpoints) {
      if (target === undefined || own === target) continue;
      const event = { type: "lost", host: from, about: { to } } as const;
      this.#parts.time.later(LATE_MS, event, () => {
        if (!target.process.isStopped || own.lost.has(to)) return;
        if (!this.links.isOpen({ from, to })) return;
        this.#tell(own, target.identity.address, {
          type: "unreachable",
          reason: "late",
          refused: false,
          isOpen: true,
        });
        this.#retry(from, to, own);
      });
    }
  }

  deliver(delayMs: number, packet: Packet): void {
    const { group, link, message } = packet;
    this.#parts.time.later(
      delayMs,
      { type: "arrival", host: link.to, about: { group, message } },
      () => this.#arrive(packet),
    );
  }

  /** Called when a packet has reached the end of its link. */
  #arrive(packet: Packet): void {
    const { network, time } = this.#parts;
    const { link: { from, to }, message } = packet;
    const sent = this.#sent.get(message);
    if (sent?.wakes && !packet.copy) {
      if (this.#wakes(packet.link, () => this.#arrive(packet))) return;
      sent.to = this.#endpointAt(sent.address);
      sent.wakes = false;
    }
    const arrival = network.arrive(packet, time.now);
    if (typeof arrival === "number") return this.deliver(arrival, packet);
    if (arrival === "void" || sent === undefined) return;
    const target = this.#endpoints.get(to);
    const isOfOthers = sent.to !== target ||
      sent.from !== this.#endpoints.get(from);
    // Never deliver a message twice across a restart of either side. The
    // duplicate may overtake the original, so check both.
    if ((packet.copy || sent.hasArrived) && isOfOthers) return;
    if (arrival === "cut") return this.#mayLose(from, to, "timed out");
    if (target === undefined) return this.#mayLose(from, to, "refused");
    if (sent.to === undefined) {
      // When the message was sent, no process listened at the address.
      sent.from.refused.add(sent.address);
      return this.#tell(sent.from, sent.address, {
        type: "unreachable",
        reason: "refused",
        refused: true,
      });
    }
    // Like a real transport, also report a connection that was never lost.
    const isNew = !sent.from.reported.has(sent.address);
    if (isNew && sent.from === this.#endpoints.get(from)) {
      this.#connected(sent.from, to, target);
    }
    this.#parts.onArrival(packet);
    sent.hasArrived = true;
    const { address, storageId = null } = sent.from.identity;
    target.process.enter(() =>
      target.handler.receive(address, [sent.envelope], storageId)
    );
  }

  #send(
    from: SimEndpoint,
    address: string,
    envelope: Envelope,
    link: Link,
  ): void {
    const { network, onSend, time } = this.#parts;
    onSend(envelope.message.from, envelope);
    const copy = copyEnvelope(envelope);
    const { group, message } = copy;
    const to = this.#endpointAt(address);
    this.#sent.set(message, {
      address,
      envelope: copy,
      from,
      to,
      wakes: this.links.isHibernating(link.to),
      hasArrived: false,
    });
    network.send({ group, message, link }, from.process.generation, time.now);
  }

  /** Opens a link that was idle, and reports the result. */
  #dial(own: SimEndpoint, address: string, link: Link): void {
    const { network, random, time } = this.#parts;
    const { from, to } = link;
    own.lost.delete(to);
    const report = () => {
      if (this.#endpoints.get(from) !== own || this.#wakes(link, report)) {
        return;
      }
      const target = this.#endpointAt(address);
      if (network.isCut(from, to)) this.#lose(from, to, "timed out");
      else if (target !== undefined) this.#connected(own, to, target);
      else if (this.#endpoints.has(to)) own.refused.add(address);
      else this.#lose(from, to, random.pick(["refused", "timed out"]));
    };
    time.later(network.drawLatency(), {
      type: "dialled",
      host: from,
      about: { to },
    }, report);
  }

  /** Returns true if `then` has to wait until a hibernating host has started. */
  #wakes({ from, to }: Link, then: () => void): boolean {
    const { marks, network } = this.#parts;
    if (network.isCut(from, to) || !this.links.wake(to, then)) return false;
    marks.hit("wokenByConnection");
    return true;
  }

  #endpointAt(address: string): SimEndpoint | undefined {
    const endpoint = this.#endpoints.get(hostAt(address));
    return endpoint?.identity.address === address ? endpoint : undefined;
  }

  #mayLose(from: MemberId, to: MemberId, reason: LossReason): void {
    if (this.#parts.random.chance(NOTICED_RATE)) {
      this.#lose(from, to, reason);
    }
  }

  /** Reports to a host that another host is unreachable. */
  #lose(from: MemberId, to: MemberId, reason: LossReason): void {
    const { random, time } = this.#parts;
    const delay = random.below(MAX_REDIAL_MS);
    const address = this.#endpoints.get(to)?.identity.address ?? addressOf(to);
    time.later(delay, { type: "lost", host: from, about: { to } }, () => {
      const endpoint = this.#endpoints.get(from);
      if (endpoint === undefined || endpoint.lost.has(to)) return;
      if (!this.links.isOpen({ from, to })) return;
      const refused = reason === "refused";
      if (refused && this.#endpoints.has(to)) {
        // Retry, because every dial must eventually report its result to the
        // host.
        if (this.links.idleMs !== undefined) this.#retry(from, to, endpoint);
        return;
      }
      endpoint.lost.add(to);
      const state = { type: "unreachable", reason, refused } as const;
      this.#tell(endpoint, address, state);
      this.#retry(from, to, endpoint);
    });
  }

  #retry(from: MemberId, to: MemberId, endpoint: SimEndpoint): void {
    const { network, time } = this.#parts;
    time.later(RETRY_MS, { type: "dialled", host: from, about: { to } }, () => {
      if (this.#endpoints.get(from) !== endpoint) return;
      if (!this.links.isOpen({ from, to })) return;
      if (this.#wakes({ from, to }, () => this.#retry(from, to, endpoint))) {
        return;
      }
      const target = this.#endpoints.get(to);
      if (target === undefined || network.isCut(from, to)) {
        return this.#retry(from, to, endpoint);
      }
      this.#connected(endpoint, to, target);
    });
  }

  #connected(endpoint: SimEndpoint, to: MemberId, target: SimEndpoint): void {
    endpoint.lost.delete(to);
    const { address, clientAddress = null, storageId = null } = target.identity;
    // If the host moves back, the connection to its earlier address is a new one.
    for (const other of endpoint.reported) {
      if (hostAt(other) === to) endpoint.reported.delete(other);
    }
    const state = { type: "connected", clientAddress, storageId } as const;
    this.#tell(endpoint, address, state);
  }

  #tell(
    { handler, process, reported }: SimEndpoint,
    address: string,
    state: PeerState,
  ): void {
    reported.add(address);
    process.enter(() => handler.peerState(address, state));
  }

  /** Streams a snapshot until it is complete or the connection breaks. */
  #sendSnapshot(
    from: MemberId,
    address: string,
    { transfer, signal }: {
      readonly transfer: SnapshotTransfer;
      readonly signal: AbortSignal;
    },
  ): Promise<void> {
    const { marks, network } = this.#parts;
    const own = this.#endpoints.get(from);
    const to = hostAt(address);
    const target = this.#endpointAt(address);
    const unreachable = (why: string) =>
      new RaftError("unreachable", `Cannot send a snapshot to ${to}: ${why}`);
    const isBroken = () =>
      signal.aborted || network.isCut(from, to) || network.isCut(to, from) ||
      this.#endpoints.get(from) !== own || this.#endpoints.get(to) !== target;
    const pause = () => this.#pause(to);
    let isWhole = false;
    async function* carried(offset?: number): AsyncGenerator<Uint8Array> {
      if (offset !== undefined && offset > 0) marks.hit("snapshotResumed");
      for await (const piece of inChunks(transfer.chunks(offset))) {
        await pause();
        if (isBroken() || network.breaks()) {
          marks.hit("snapshotLost");
          throw unreachable("the connection broke");
        }
        yield piece;
      }
      isWhole = true;
    }
    return new Promise((resolve, reject) => {
      let isOver = false;
      const end = (finish: () => void) => {
        isOver = true;
        pause().then(() => own?.process.enter(finish));
      };
      const taking = target?.handler.snapshot;
      if (
        own === undefined || target === undefined || taking === undefined ||
        isBroken()
      ) return end(() => reject(unreachable("the host does not respond")));
      const { address, storageId = null } = own.identity;
      target.process.enter(() => {
        taking.call(
          target.handler,
          address,
          { ...transfer, chunks: carried },
          storageId,
        ).then(
          () =>
            end(() =>
              isWhole
                ? resolve()
                : reject(unreachable("the receiver did not read all of it"))
            ),
          (error) => end(() => reject(error)),
        );
      });
      // A crashed receiver does not respond, so the sender checks the
      // connection.
      const watch = () => {
        if (isOver) return;
        if (isBroken()) end(() => reject(unreachable("the connection broke")));
        else pause().then(watch);
      };
      watch();
    });
  }

  #pause(host: MemberId): Promise<void> {
    const { chunkMs, random, time } = this.#parts;
    return time.sleep(1 + random.below(chunkMs()), { type: "piece", host });
  }
}

/**
 * The initial address of a host, or its address after a move to another port.
 */
export function addressOf(host: MemberId, port = 1): string {
  return `member-${host}:${port}`;
}

async function* inChunks(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array, void, undefined> {
  for await (const chunk of chunks) {
    const bytes = Math.ceil(chunk.length / CHUNK_SPLITS);
    for (let at = 0; at < chunk.length; at += bytes) {
      yield chunk.subarray(at, at + bytes);
    }
  }
}

function hostAt(address: string): MemberId {
  return Number(/^member-(\d+):\d+$/.exec(address)?.[1] ?? 0);
}
