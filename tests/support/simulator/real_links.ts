/**
 * Connects simulated hosts with the connection protocol of production. It runs
 * on byte streams that are cut, delayed and split.
 *
 * @module
 */
import { isUrgent } from "../../../src/contracts/envelopes.ts";
import { isRaftError } from "../../../src/contracts/errors.ts";
import type { Problem } from "../../../src/contracts/problems.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
  TransportIdentity,
} from "../../../src/contracts/transport.ts";
import type { MemberId } from "../../../src/core/types.ts";
import type { MarkCounter } from "../../../src/simulator/base/marks.ts";
import type { SimOptions } from "../../../src/simulator/options/options.ts";
import {
  type Carried,
  mayChangeLog,
} from "../../../src/simulator/platform/network.ts";
import type { SimProcess } from "../../../src/simulator/platform/process.ts";
import type {
  HostNetwork,
  WiringParts,
} from "../../../src/simulator/platform/wiring.ts";
import type { SimParts } from "../../../src/simulator/world/context.ts";
import {
  type ByteChannel,
  DialError,
  type HostPort,
  type ListenEvents,
  type Listening,
  parseAddress,
  type SocketFactory,
} from "../../../transports/link/channel.ts";
import { DuplexChannel } from "../../../transports/link/duplex_channel.ts";
import { LinkTransport } from "../../../transports/link/link_transport.ts";
import {
  type LinkOptions,
  resolveLinkOptions,
} from "../../../transports/link/options.ts";
import { MBIT, newBottlenecks } from "./bottleneck.ts";
import {
  ByteStream,
  type StreamOwner,
  type StreamWorld,
} from "./byte_streams.ts";
import { newLogContent } from "./real_log.ts";

/** Share of killed processes whose connections are closed by the kernel. */
const CLOSED_RATE = 0.7;
/** Delay before a kernel tries to connect again. */
const REDIAL_MS = 1_000;
/**
 * Options with the smallest queues that the protocol allows, so that queues are
 * sometimes full. A peer may be silent for about eight seconds.
 */
const SMALL_QUEUES: LinkOptions = {
  maxFrameBytes: 4_096,
  tuning: { maxQueueBytes: 4_096, keepaliveMs: 1_000, maxMissedPings: 8 },
};
/** Maximum number of frames that wait for a peer that is known to be down. */
const MAX_WAITING_FRAMES = 16;

/** The properties of all connections in a run. */
export interface LinkSetup extends
  Pick<
    StreamWorld,
    "bottleneckOf" | "bufferBytes" | "damageRate" | "middlebox"
  > {
  readonly options: LinkOptions;
}

/** Connects the hosts of a run with `transports/link`. */
export function newRealLinks(
  parts: WiringParts,
  overrides: Partial<LinkSetup> = {},
): HostNetwork {
  return new RealLinks(parts, { ...drawSetup(parts), ...overrides });
}

function drawSetup({ options, random, time }: WiringParts): LinkSetup {
  const isSmall = isModest(options) && random.chance(0.7);
  return {
    bufferBytes: isSmall ? 200 : random.pick([200, 2_000, 64_000]),
    damageRate: random.pick([0, 0, 0.001]),
    options: {
      tuning: {
        keepaliveMs: random.pick([300, 1_000, 1_000]),
        maxMissedPings: random.pick([3, 5]),
      },
      ...isSmall ? SMALL_QUEUES : {},
    },
    bottleneckOf: newBottlenecks(time, {
      bytesPerMs: MBIT * random.pick([1, 1, 10, Infinity, Infinity]),
      queueMs: random.pick([5, 50, 200]),
    }),
  };
}

/**
 * Returns true if appends fit into a frame of {@linkcode SMALL_QUEUES}. The hosts
 * limit the size of a single entry themselves.
 */
function isModest({ core, groups }: SimOptions): boolean {
  return groups <= 5 && (core.maxAppendBytes ?? Infinity) <= 200;
}

/** An open port. */
interface Listener {
  readonly owner: StreamOwner;
  readonly port: number;
  readonly events: ListenEvents;
}

/** An attempt to connect. */
interface Call {
  readonly owner: StreamOwner;
  readonly to: MemberId;
  readonly port: number;
  readonly resolve: (channel: ByteChannel) => void;
  readonly reject: (error: unknown) => void;
  /** True after the attempt to connect has ended. */
  isOver: boolean;
  /**
   * The dialler's end of the connection. `undefined` until the other machine
   * has accepted the connection.
   */
  near: ByteStream | undefined;
}

class RealLinks implements HostNetwork {
  readonly #parts: WiringParts;
  readonly #world: StreamWorld;
  readonly #options: LinkOptions;
  readonly #listeners = new Map<MemberId, Listener>();
  /** Machines without power. */
  readonly #silent = new Set<MemberId>();
  /** Transports of the running processes. */
  readonly #transports = new Map<MemberId, WatchedTransport>();

  constructor(parts: WiringParts, { options, ...streams }: LinkSetup) {
    this.#parts = parts;
    const { marks, network, random, time } = parts;
    this.#world = {
      time,
      network,
      random,
      marks,
      ...streams,
      damagedCount: 0,
      streams: new Set(),
      pipes: new Set(),
      isSilent: (host) => this.#silent.has(host),
    };
    this.#options = options;
    network.alsoCarries(() => this.#onTheirWay());
  }

  transport(host: MemberId, process: SimProcess): Transport {
    const watch: Watch = {
      parts: this.#parts,
      process,
      generationOf: (other) => this.#transports.get(other)?.generation ?? 0,
      arrived: (envelope) =>
        this.#transports.get(envelope.message.from)?.queues.remove(envelope),
      abandoned: (messages) => this.#abandon(host, messages),
      isDamaged: () => this.#world.damagedCount > 0,
    };
    const options = { ...this.#options, random: () => process.random() };
    const sockets = this.#sockets({ host, process });
    const link = new LinkTransport(
      sockets,
      resolveLinkOptions(options, process),
    );
    const transport = new WatchedTransport(watch, link);
    this.#transports.set(host, transport);
    return transport;
  }

  crashed(host: MemberId): void {
    this.#listeners.delete(host);
    this.#abandon(host, this.#transports.get(host)?.queues.messages() ?? []);
    this.#transports.delete(host);
    const isClosed = this.#world.random.chance(CLOSED_RATE);
    if (!isClosed) this.#silent.add(host);
    for (const stream of [...this.#world.streams]) {
      if (stream.owner.host !== host) continue;
      if (isClosed) stream.destroy();
      else stream.silence();
    }
  }

  /** Returns the messages in transit that contain log entries. */
  #onTheirWay(): Carried[] {
    return [
      ...[...this.#transports.values()].flatMap((one) => one.queues.messages()),
      ...[...this.#world.pipes].flatMap((pipe) => pipe.messages()),
    ];
  }

  /** Messages that their sender has given up may already be on the wire. */
  #abandon(from: MemberId, messages: readonly Carried[]): void {
    for (const pipe of this.#world.pipes) {
      if (pipe.link.from !== from) continue;
      pipe.mayCarry(
        messages.filter(({ message }) => message.to === pipe.link.to),
      );
    }
  }

  #sockets(owner: StreamOwner): SocketFactory {
    return {
      dial: (at, signal) => this.#dial(owner, parseAddress(at), signal),
      listen: (at, events) =>
        Promise.resolve(
          this.#listen({ owner, port: parseAddress(at).port, events }),
        ),
    };
  }

  #listen(listener: Listener): Listening {
    const { host } = listener.owner;
    this.#silent.delete(host);
    this.#listeners.set(host, listener);
    return {
      close: () => {
        if (this.#listeners.get(host) === listener) {
          this.#listeners.delete(host);
        }
        return Promise.resolve();
      },
    };
  }

  #dial(
    owner: StreamOwner,
    { host, port }: HostPort,
    signal: AbortSignal,
  ): Promise<ByteChannel> {
    return new Promise((resolve, reject) => {
      const to = Number(/^member-(\d+)$/.exec(host)?.[1] ?? 0);
      const call: Call = {
        owner,
        to,
        port,
        resolve,
        reject,
        isOver: false,
        near: undefined,
      };
      const abort = () => {
        if (call.isOver) return;
        call.isOver = true;
        call.near?.destroy();
        reject(signal.reason);
      };
      signal.addEventListener("abort", abort);
      if (signal.aborted) return abort();
      this.#knock(call);
    });
  }

  #knock(call: Call): void {
    const { owner, port, to } = call;
    const from = owner.host;
    this.#travel(call, { from, to }, () => {
      const listener = this.#listeners.get(to);
      if (listener?.port !== port) {
        return this.#travel(call, { from: to, to: from }, () => {
          const error = new DialError("connection refused", {
            refused: true,
          });
          owner.process.enter(() => call.reject(error));
        });
      }
      const [near, far] = ByteStream.pair(this.#world, owner, listener.owner);
      listener.owner.process.enter(() => {
        if (!far.isOpen) return;
        listener.events.accept(channelOf(far, from));
        far.resume();
      });
      call.near = near;
      this.#travel(call, { from: to, to: from }, () => {
        owner.process.enter(() => {
          if (call.isOver) return;
          call.isOver = true;
          call.resolve(channelOf(near, to));
        });
      });
    });
  }

  /** Sends one packet of the handshake repeatedly until it arrives. */
  #travel(
    call: Call,
    link: { readonly from: MemberId; readonly to: MemberId },
    arrive: () => void,
  ): void {
    const { network, random, time } = this.#world;
    const { from, to } = link;
    const queue = this.#world.bottleneckOf(link);
    const send = (delayMs: number) =>
      time.later(delayMs, { type: "dial", host: to, about: { from } }, () => {
        if (call.isOver || call.owner.process.isOver) return;
        const isLost = network.isCut(from, to) || this.#silent.has(to) ||
          random.chance(network.lossRate);
        if (isLost) return send(REDIAL_MS + queue.delayMs);
        const clogMs = network.clogMs(link, time.now);
        if (clogMs > 0) send(clogMs);
        else arrive();
      });
    send(queue.delayMs + network.drawLatency());
  }
}

function channelOf(stream: ByteStream, other: MemberId): ByteChannel {
  return new DuplexChannel(stream, {
    remote: `member-${other}:0`,
    destroy: () => stream.destroy(),

    clock: stream.owner.process,
  });
}

/** Undelivered messages for one address that can change a log. */
interface Queue {
  frames: Carried[][];
  isConnected: boolean;
  /** True until the transport has reported a state for the address. */
  isUntried: boolean;
}

/**
 * The queues of a process, by the receiver's address. A message stays until it
 * arrives, because only the transport knows when and where it writes it.
 */
class Queues {
  readonly #queues = new Map<string, Queue>();

  at(address: string): Queue {
    let queue = this.#queues.get(address);
    if (queue === undefined) {
      queue = { frames: [], isConnected: false, isUntried: true };
      this.#queues.set(address, queue);
    }
    return queue;
  }

  /** Removes the oldest message that equals a delivered one. */
  remove(delivered: Carried): void {
    const key = keyOf(delivered);
    for (const { frames } of this.#queues.values()) {
      for (const [position, frame] of frames.entries()) {
        const at = frame.findIndex((one) => keyOf(one) === key);
        if (at < 0) continue;
        frame.splice(at, 1);
        if (frame.length === 0) frames.splice(position, 1);
        return;
      }
    }
  }

  messages(): Carried[] {
    return [...this.#queues.values()].flatMap(({ frames }) => frames.flat());
  }
}

/** Identifies an append or a proposed change among those of its sender. */
function keyOf({ group, message }: Carried): string {
  const content = message.type === "appendEntries"
    ? [message.term, message.prevLogIndex, message.entries.length]
    : message.type === "propose" && message.requestId;
  return `${group} ${message.to} ${content}`;
}

/** Dependencies of {@linkcode WatchedTransport}. */
interface Watch {
  readonly parts: WiringParts;
  readonly process: SimProcess;
  /** The `generation` of a host's running process; 0 if none is running. */
  readonly generationOf: (host: MemberId) => number;
  /** Called when this process receives a message that can change a log. */
  readonly arrived: (envelope: Envelope) => void;
  /** Called with the undelivered messages of a lost connection. */
  readonly abandoned: (messages: readonly Carried[]) => void;
  /** Whether any byte was damaged in this run. */
  readonly isDamaged: () => boolean;
}

/** Reports the events of a transport to the checkers. */
class WatchedTransport implements Transport {
  readonly queues = new Queues();
  readonly #watch: Watch;
  readonly #marks: MarkCounter;
  readonly #link: LinkTransport;
  #isClosed = false;

  constructor(watch: Watch, link: LinkTransport) {
    this.#watch = watch;
    this.#marks = watch.parts.marks;
    this.#link = link;
  }

  /**
   * Number of the process that uses the transport. Later processes on the same
   * host have higher numbers.
   */
  get generation(): number {
    return this.#watch.process.generation;
  }

  get maxCommandBytes(): number {
    return this.#link.maxCommandBytes;
  }

  get idleMs(): number | undefined {
    return this.#link.idleMs;
  }

  start(identity: TransportIdentity, handler: TransportHandler): Promise<void> {
    return this.#link.start(identity, {
      receive: (address, envelopes, storageId) => {
        for (const envelope of envelopes) this.#arrives(envelope);
        handler.receive(address, envelopes, storageId);
      },
      peerState: (address, state) => {
        this.#noteState(address, state);
        handler.peerState(address, state);
      },
      refused: (remote, code, reason) => {
        this.#noteRefusal(code, reason);
        handler.refused(remote, code, reason);
      },
      snapshot: async (...transfer) => await handler.snapshot?.(...transfer),
    });
  }

  problems(): Problem[] {
    return this.#link.problems();
  }

  checkAddress(address: string): void {
    this.#link.checkAddress(address);
  }

  send(address: string, envelopes: readonly Envelope[]): boolean {
    const { parts, process } = this.#watch;
    if (process.isOver) return false;
    const queue = this.queues.at(address);
    const isQueued = this.#link.send(address, envelopes);
    const isDown = !queue.isConnected && !queue.isUntried;
    if (!isQueued && !isDown && !this.#isClosed) {
      this.#marks.hit("sendQueueFull");
    }
    const changes = envelopes.filter(({ message }) => mayChangeLog(message));
    if (isQueued && changes.length > 0) queue.frames.push(changes);
    if (isDown && queue.frames.length > MAX_WAITING_FRAMES) {
      queue.frames.shift();
    }
    for (const envelope of envelopes) {
      // The transport may send the other messages of a refused frame.
      if (!isQueued && !isUrgent(envelope)) continue;
      parts.onSend(envelope.message.from, envelope);
    }
    return isQueued;
  }

  async sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    let hasBegun = false;
    const chunks = (fromOffset = 0) => {
      hasBegun = true;
      if (fromOffset > 0) this.#marks.hit("snapshotResumed");
      return transfer.chunks(fromOffset);
    };
    try {
      await this.#link.sendSnapshot(address, { ...transfer, chunks }, signal);
    } catch (error) {
      const isLost = isRaftError(error, "unreachable") && hasBegun;
      if (isLost && !signal.aborted) this.#marks.hit("snapshotLost");
      throw error;
    }
  }

  close(): Promise<void> {
    this.#isClosed = true;
    return this.#link.close();
  }

  #arrives({ group, message }: Envelope): void {
    const { arrived, generationOf, parts } = this.#watch;
    if (mayChangeLog(message)) arrived({ group, message });
    parts.onArrival({
      group,
      message,
      link: message,
      sequence: 0,
      sentAt: 0,
      generation: generationOf(message.from),
      copy: false,
    });
  }

  #noteState(address: string, state: PeerState): void {
    if (state.type === "unreachable" && state.isOpen === true) return;
    const queue = this.queues.at(address);
    const wasConnected = queue.isConnected;
    queue.isConnected = state.type === "connected";
    if (queue.isUntried && !queue.isConnected) queue.frames = [];
    queue.isUntried = false;
    if (!wasConnected || state.type !== "unreachable") return;
    // The transport drops waiting frames together with the connection.
    if (queue.frames.length > 0) this.#marks.hit("connectionLostWithQueue");
    this.#watch.abandoned(queue.frames.splice(0).flat());
    if (state.reason === "no response to pings") {
      this.#marks.hit("silentConnectionEnded");
    }
  }

  /**
   * Called when a host refuses a frame. Malformed frames are allowed only if
   * bytes were damaged in this run.
   */
  #noteRefusal(code: string, reason: string): void {
    const { isDamaged, parts } = this.#watch;
    const isDamage = code === "malformedFrame" || code === "frameTooLarge";
    if (isDamage && isDamaged()) this.#marks.hit("damagedFrameRefused");
    else if (isDamage || code === "handlerFailed") {
      parts.time.fail(new Error(`A frame was refused: ${code}: ${reason}`));
    }
  }
}

/** The parts for runs with the option `host.realParts`. */
export const REAL_PARTS: SimParts = {
  newDiskContent: newLogContent,
  newNetwork: newRealLinks,
};
