/**
 * Byte streams between simulated machines, like TCP connections. They keep the
 * order of bytes, and deliver them in pieces of any size.
 *
 * @module
 */
import { EventEmitter } from "node:events";
import type { MemberId } from "../../../src/core/types.ts";
import type { MarkCounter } from "../../../src/simulator/base/marks.ts";
import type {
  Carried,
  Link,
  SimNetwork,
} from "../../../src/simulator/platform/network.ts";
import type { SimRandom } from "../../../src/simulator/base/prng.ts";
import type { SimProcess } from "../../../src/simulator/platform/process.ts";
import type { VirtualTime } from "../../../src/simulator/base/virtual_time.ts";
import { readLength } from "../../../src/codec/wire.ts";
import type { DuplexLike } from "../../../transports/link/duplex_channel.ts";
import type { Bottleneck, Flow } from "./bottleneck.ts";

/** Initial retransmission delay, which doubles with each attempt. */
const RETRANSMIT_MS = 200;
/** Maximum delay before a retransmission. */
const MAX_RETRANSMIT_MS = 800;
/** Maximum number of retransmissions after the sender closed the stream. */
const MAX_ORPHAN_TRIES = 8;
/** Probability that sending over a cut link resets the connection. */
const CUT_RESETS_RATE = 0.05;
/** Probability that the loss of a piece resets the connection. */
const LOSS_RESETS_RATE = 0.02;
/** Probability that a delivery contains only a part of the available bytes. */
const SPLIT_RATE = 0.03;

/** A connection, as the devices on its path see it. Its link is the dialler's. */
export interface Connection extends Link {
  readonly openedAt: number;
}

/** What a device on the path does to a write. `drop` also drops retransmissions. */
export type Verdict = "pass" | "drop" | "reset";

/** A firewall, tunnel or proxy. `link` is the direction of the write. */
export type Middlebox = (
  write: { connection: Connection; link: Link; bytes: number },
) => Verdict;

/** Shared state of all streams of a run. */
export interface StreamWorld {
  readonly time: VirtualTime;
  readonly network: SimNetwork;
  readonly random: SimRandom;
  readonly marks: MarkCounter;
  /** A write waits while more than this number of bytes are in flight. */
  readonly bufferBytes: number;
  /**
   * Share of writes in which a byte is damaged. No byte is damaged after the
   * phase with faults.
   */
  readonly damageRate: number;
  /** Number of damaged writes. */
  damagedCount: number;
  /** All open streams. */
  readonly streams: Set<ByteStream>;
  /** Pipes with bytes in flight. */
  readonly pipes: Set<Pipe>;
  readonly bottleneckOf: (link: Link) => Bottleneck;
  readonly middlebox?: Middlebox;
  /** Returns true if a machine sends nothing at all, not even resets. */
  isSilent(host: MemberId): boolean;
}

/** The host and process at one end of a connection. */
export interface StreamOwner {
  readonly host: MemberId;
  readonly process: SimProcess;
}

/** The bytes of one write. */
interface Chunk {
  readonly bytes: Uint8Array;
  /** Messages that may arrive until these bytes have been read. */
  readonly messages: Carried[];
}

/** Consecutive bytes that have left the sender. */
interface Segment {
  bytes: number;
  /** Time before which the bytes cannot arrive at the other machine. */
  readonly dueAt: number;
}

/** One end of a connection, with the interface of a Node socket. */
export class ByteStream extends EventEmitter implements DuplexLike {
  readonly owner: StreamOwner;
  /** True until the first byte arrives from the other end. */
  isUnheard = true;
  isPaused: boolean;
  readonly #world: StreamWorld;
  readonly #isDialler: boolean;
  #out: Pipe | undefined;
  #in: Pipe | undefined;

  private constructor(
    world: StreamWorld,
    owner: StreamOwner,
    isDialler: boolean,
  ) {
    super();
    // The accepting host starts to read after it has accepted the connection.
    this.isPaused = !isDialler;
    this.#isDialler = isDialler;
    this.#world = world;
    this.owner = owner;
    world.streams.add(this);
  }

  /** Creates a connection. Returns the dialler's end and the acceptor's end. */
  static pair(
    world: StreamWorld,
    dialler: StreamOwner,
    acceptor: StreamOwner,
  ): readonly [ByteStream, ByteStream] {
    const near = new ByteStream(world, dialler, true);
    const far = new ByteStream(world, acceptor, false);
    const openedAt = world.time.now;
    const connection = { from: dialler.host, to: acceptor.host, openedAt };
    near.#out = far.#in = new Pipe(world, connection, near, far);
    far.#out = near.#in = new Pipe(world, connection, far, near);
    return [near, far];
  }

  /** True if the stream is open and its process was not killed. */
  get isOpen(): boolean {
    return this.#world.streams.has(this) && !this.owner.process.isOver;
  }

  write(bytes: Uint8Array, callback: (error?: Error | null) => void): void {
    // The pipe keeps the bytes after the callback, when the caller reuses them.
    if (this.isOpen) this.#out?.write(bytes.slice(), callback);
    else if (!this.owner.process.isOver) callback(new Error("write EPIPE"));
  }

  end(): void {
    if (this.isOpen) this.#out?.end();
  }

  pause(): void {
    this.isPaused = true;
  }

  resume(): void {
    if (!this.isPaused) return;
    this.isPaused = false;
    this.#in?.plan(0);
  }

  /**
   * Closes the stream. Called by the process, or by the kernel after the
   * process was killed.
   */
  destroy(): void {
    if (!this.#world.streams.delete(this)) return;
    if (this.owner.process.isOver) this.#in?.reject();
    // If some bytes were not read, the other end receives a reset.
    if ((this.#in?.bytes ?? 0) > 0) this.#out?.reset();
    else this.#out?.end();
  }

  /**
   * The machine has lost power. Only bytes that are already in flight arrive.
   */
  silence(): void {
    this.#world.streams.delete(this);
    this.#in?.reject();
    this.#out?.silence();
  }

  /** The kernel has learned that the connection is broken. */
  fail(): void {
    this.#out?.drop();
    if (!this.isOpen) return;
    this.owner.process.enter(() => {
      if (!this.#world.streams.delete(this)) return;
      if (this.#isDialler && this.isUnheard) {
        this.#world.marks.hit("handshakeCut");
      }
      // The process does not know of the connection yet.
      if (this.listenerCount("error") === 0) return;
      this.emit("error", new Error("read ECONNRESET"));
      this.emit("close");
    });
  }

  /** The other end has closed the connection, so this end closes as well. */
  ended(): void {
    this.emit("end");
    this.destroy();
    this.emit("close");
  }
}

/** One direction of a connection. */
class Pipe implements Flow {
  /** Number of bytes that were written but not read yet. */
  bytes = 0;
  unsentBytes = 0;
  readonly link: Link;
  readonly #world: StreamWorld;
  readonly #connection: Connection;
  readonly #from: ByteStream;
  readonly #to: ByteStream;
  readonly #chunks: Chunk[] = [];
  readonly #segments: Segment[] = [];
  /** Number of bytes of the first chunk that were already read. */
  #taken = 0;
  /** A write that waits for free buffer space. */
  #writer: (() => void) | undefined;
  #state: "open" | "ending" | "silent" | "over" = "open";
  /** Whether an arrival is scheduled or waits for a paused process. */
  #isBusy = false;
  /** Whether bytes wait for a paused process. */
  #isAtDoor = false;
  #retransmitMs = RETRANSMIT_MS;
  #orphanTries = 0;

  constructor(
    world: StreamWorld,
    connection: Connection,
    from: ByteStream,
    to: ByteStream,
  ) {
    this.#world = world;
    this.#connection = connection;
    this.#from = from;
    this.#to = to;
    this.link = { from: from.owner.host, to: to.owner.host };
  }

  /** Messages that may still arrive. */
  messages(): Carried[] {
    return this.#chunks.flatMap(({ messages }) => messages);
  }

  /** Notes that the unread bytes may contain these messages. */
  mayCarry(messages: readonly Carried[]): void {
    this.#chunks.at(-1)?.messages.push(...messages);
  }

  /** Accepts bytes. Calls back when there is space for more. */
  write(bytes: Uint8Array, callback: () => void): void {
    const { bufferBytes, network, pipes, random } = this.#world;
    if (this.#state !== "open") return callback();
    if (!network.isCalm && random.chance(this.#world.damageRate)) {
      this.#world.damagedCount++;
      damage(bytes, random);
    }
    this.#chunks.push({ bytes, messages: [] });
    this.unsentBytes += bytes.length;
    this.bytes += bytes.length;
    pipes.add(this);
    if (this.bytes <= bufferBytes) callback();
    else this.#writer = callback;
    this.#world.bottleneckOf(this.link).send(this);
  }

  sent(bytes: number, delayMs: number): void {
    const { network, time } = this.#world;
    const before = this.#segments.at(-1)?.dueAt ?? 0;
    const dueAt = Math.max(before, time.now + delayMs + network.drawLatency());
    this.unsentBytes -= bytes;
    this.#segments.push({ bytes, dueAt });
    this.plan(dueAt - time.now);
  }

  /** Ends this direction after all written bytes were delivered. */
  end(): void {
    if (this.#state !== "open") return;
    this.#state = "ending";
    this.plan(this.#world.network.drawLatency());
  }

  /** Sends nothing more and does not retransmit. */
  silence(): void {
    this.#state = "silent";
    this.unsentBytes = 0;
    if (this.#segments.length === 0) this.drop();
  }

  /** Drops all bytes and resets the other end if it is reachable. */
  reset(): void {
    this.drop();
    if (this.#judge(0) !== "pass") return;
    this.#tellReset(this.#from, this.#to, () => {});
  }

  /** Drops all bytes. */
  drop(): void {
    this.#state = "over";
    this.#chunks.length = this.#segments.length = 0;
    this.bytes = this.unsentBytes = 0;
    this.#writer = undefined;
    this.#world.pipes.delete(this);
  }

  /** Schedules the next arrival if anything is in flight. */
  plan(delayMs: number): void {
    const isIdle = this.#segments.length === 0 && this.#state !== "ending";
    if (this.#isBusy || isIdle) return;
    this.#isBusy = true;
    const { host } = this.#to.owner;
    this.#world.time.later(delayMs, { type: "bytes", host }, () => {
      this.#isBusy = false;
      if (this.#state !== "over") this.#arrive();
    });
  }

  /**
   * Called when bytes are due at the other machine. The link may still lose or
   * delay them.
   */
  #arrive(): void {
    const { network, random, time } = this.#world;
    const { process } = this.#to.owner;
    const { link } = this;
    if (network.isCut(link.from, link.to)) {
      return this.#lose(CUT_RESETS_RATE);
    }
    const delayMs = Math.max(
      network.clogMs(link, time.now),
      (this.#segments[0]?.dueAt ?? 0) - time.now,
    );
    if (delayMs > 0) return this.plan(delayMs);
    if (random.chance(network.lossRate)) {
      return this.#lose(LOSS_RESETS_RATE);
    }
    const verdict = this.#judge(this.#chunks[0]?.bytes.length ?? 0);
    if (verdict === "drop") return this.#sendAgain();
    if (verdict === "reset") {
      this.#from.fail();
      return this.#to.fail();
    }
    if (!this.#to.isOpen) return this.#refuse();
    this.#retransmitMs = RETRANSMIT_MS;
    this.#isBusy = this.#isAtDoor = true;
    process.enter(() => {
      this.#isBusy = this.#isAtDoor = false;
      if (this.#state !== "over") this.#handOver();
    });
  }

  /**
   * Called after the receiving process was killed and the stream was closed.
   * Refuses the bytes that were waiting for the process, if any.
   */
  reject(): void {
    if (!this.#isAtDoor) return;
    this.#isBusy = this.#isAtDoor = false;
    this.plan(0);
  }

  /** Delivers bytes to the process. */
  #handOver(): void {
    const { bufferBytes, random, time } = this.#world;
    const to = this.#to;
    if (!to.isOpen) return this.#refuse();
    if (to.isPaused) return;
    let size = 0;
    for (const { bytes, dueAt } of this.#segments) {
      if (dueAt <= time.now) size += bytes;
    }
    size = Math.min(size, this.#passingBytes());
    const isSplit = size > 1 && random.chance(SPLIT_RATE);
    if (isSplit) size = random.between(1, size - 1);
    if (size > 0) {
      to.isUnheard = false;
      to.emit("data", this.#take(size));
    }
    const writer = this.#writer;
    if (writer !== undefined && this.bytes <= bufferBytes) {
      this.#writer = undefined;
      this.#from.owner.process.enter(writer);
    }
    const next = this.#segments[0];
    if (next !== undefined) {
      return this.plan(Math.max(isSplit ? 1 : 0, next.dueAt - time.now));
    }
    if (this.unsentBytes > 0) return;
    this.#world.pipes.delete(this);
    if (this.#state === "open") return;
    const hasEnded = this.#state === "ending";
    this.drop();
    if (hasEnded && to.isOpen) to.ended();
  }

  #judge(bytes: number): Verdict {
    const write = { connection: this.#connection, link: this.link, bytes };
    return this.#world.middlebox?.(write) ?? "pass";
  }

  /** Returns the number of unread bytes ahead of the first write that cannot pass. */
  #passingBytes(): number {
    if (this.#world.middlebox === undefined) return this.bytes;
    let size = -this.#taken;
    for (const { bytes } of this.#chunks) {
      if (this.#judge(bytes.length) !== "pass") break;
      size += bytes.length;
    }
    return Math.max(0, size);
  }

  #take(size: number): Uint8Array {
    const piece = new Uint8Array(size);
    let length = 0;
    while (length < size) {
      const bytes = this.#chunks[0]?.bytes ?? piece;
      const part = bytes.subarray(this.#taken, this.#taken + size - length);
      piece.set(part, length);
      length += part.length;
      this.#taken += part.length;
      if (this.#taken < bytes.length) break;
      this.#taken = 0;
      this.#chunks.shift();
    }
    this.bytes -= size;
    this.#world.bottleneckOf(this.link).deliveredBytes += size;
    for (let left = size; left > 0 && this.#segments[0] !== undefined;) {
      const first = this.#segments[0];
      const bytes = Math.min(left, first.bytes);
      left -= bytes;
      first.bytes -= bytes;
      if (first.bytes === 0) this.#segments.shift();
    }
    const rest = this.#chunks[0]?.bytes;
    if (rest !== undefined && isInsideFrame(rest, this.#taken)) {
      this.#world.marks.hit("frameInPieces");
    }
    return piece;
  }

  /** Handles lost bytes: sends them again or breaks the connection. */
  #lose(resetsRate: number): void {
    const { network, random } = this.#world;
    if (!network.isCalm && random.chance(resetsRate)) {
      this.drop();
      this.#from.fail();
      if (random.chance(0.5)) this.#to.fail();
    } else this.#sendAgain();
  }

  #sendAgain(): void {
    const isOrphan = !this.#from.isOpen;
    const isGivenUp = isOrphan && ++this.#orphanTries > MAX_ORPHAN_TRIES;
    if (this.#state === "silent" || isGivenUp) return this.drop();
    this.plan(this.#retransmitMs);
    this.#retransmitMs = Math.min(MAX_RETRANSMIT_MS, 2 * this.#retransmitMs);
  }

  /**
   * The other end is closed. Its server responds with a reset, unless it has
   * no power.
   */
  #refuse(): void {
    if (this.#world.isSilent(this.#to.owner.host)) return this.#sendAgain();
    this.#isBusy = true;
    this.#tellReset(this.#to, this.#from, (hasArrived) => {
      this.#isBusy = false;
      if (!hasArrived && this.#state !== "over") this.#sendAgain();
    });
  }

  #tellReset(
    by: ByteStream,
    whom: ByteStream,
    done: (hasArrived: boolean) => void,
  ): void {
    const { network, time } = this.#world;
    const { host } = whom.owner;
    time.later(network.drawLatency(), { type: "reset", host }, () => {
      const hasArrived = !network.isCut(by.owner.host, host);
      if (hasArrived) whom.fail();
      done(hasArrived);
    });
  }
}

/**
 * Returns true if `at` is inside a frame. `bytes` starts with a complete frame.
 */
function isInsideFrame(bytes: Uint8Array, at: number): boolean {
  let start = 0;
  while (start < at) start += 4 + readLength(bytes, start);
  return start > at;
}

/** Corrupts any one byte. */
function damage(bytes: Uint8Array, random: SimRandom): void {
  const at = random.below(bytes.length);
  bytes[at] = (bytes[at] ?? 0) ^ random.between(1, 255);
}
