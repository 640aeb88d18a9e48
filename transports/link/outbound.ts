/**
 * Sends messages to one peer. It has a queue, a connection that is opened on
 * demand, and pings that check whether the peer still responds.
 *
 * @module
 */
import { envelopesBytes, isUrgent } from "../../src/contracts/envelopes.ts";
import { isRaftError, messageOf } from "../../src/contracts/errors.ts";
import {
  decodeControl,
  encodeControlFrame,
  encodeFrames,
  FRAME_KIND,
} from "../../src/codec/wire.ts";
import { IDLE, RECEIVING } from "../../src/codec/wire_control.ts";
import { joinBytes } from "../../src/util/bytes.ts";
import { type ByteChannel, DialError, RejectedError } from "./channel.ts";
import { type Dialler, openChannel, type OpenedChannel } from "./handshake.ts";
import { Backoff, MIN_BYTES_PER_MS } from "./timing.ts";
import { sleep, Ticker } from "../../src/util/timers.ts";
import type { Tasks } from "../../src/util/tasks.ts";
import type { Envelope, PeerState } from "../../src/contracts/transport.ts";

/** Maximum number of queued frames for a peer that is known to be down. */
const MAX_WAITING_FRAMES = 16;
/** Maximum number of queued frames during the first attempt to connect. */
const MAX_FIRST_FRAMES = 1_024;
/**
 * A link stops dialling an unreachable peer this long after the last `send`.
 */
const FORGET_AFTER_MS = 10_000;
/**
 * A dial that takes this long may have lost a packet, and is restarted if the
 * peer contacts this host.
 */
const HANGING_MS = 250;
/** A connection that lasted this many milliseconds resets the back-off. */
const PROVEN_AFTER_MS = 1_000;
/**
 * After this many consecutive pings without a response, the peer is reported as
 * unreachable, so that the host stops forwarding proposals to it. The
 * connection stays open, because the peer may only be busy.
 */
const LATE_PINGS = 3;
/**
 * If the peer responds only on the second connection, the link replaces the
 * main connection after this many consecutive pings without a response.
 */
const DEAD_PINGS = 6;

/**
 * A connection is stalled if a ping gets no response within this time plus two
 * round trips. Repeated TCP retransmissions can block the heartbeats behind
 * them for seconds, which would trigger elections.
 */
const STALLED_MS = 100;
/** Largest data frame that may bypass a stalled connection. */
const MAX_OVERTAKING_BYTES = 16 << 10;
/** Maximum size of the queue of the second connection. */
const MAX_OVERTAKING_QUEUE_BYTES = 1 << 20;

const PING = encodeControlFrame("ping", 0);
const IDLE_PING = encodeControlFrame("ping", IDLE);

/** The parts of the transport that a link uses. */
export interface LinkContext extends Dialler {
  readonly tasks: Tasks;
  /** Called after each change of the connection state. */
  readonly peerState: (address: string, state: PeerState) => void;
  /** Called when a link is idle, or has stopped dialling an unreachable peer. */
  readonly gaveUp: (address: string, link: OutboundLink) => void;
}

/**
 * Sends messages to one address. The link is a circuit breaker, so that an
 * unreachable peer costs almost nothing:
 *
 * - **Closed**: the link is connected and writes frames immediately.
 * - **Open**: the latest connection or attempt to connect failed. The link does
 *   not dial until the back-off ends. It encodes no frames, and only keeps
 *   {@linkcode MAX_WAITING_FRAMES} of them.
 * - **Half-open**: the link makes a single attempt to connect, with a time
 *   limit. If it succeeds, the link is closed again. Otherwise, the back-off
 *   doubles up to its maximum.
 *
 * A returning peer cuts the back-off short by connecting to this host. Either
 * way, a link with pending messages reconnects within
 * `maxBackoffMs + dialTimeoutMs` plus one handshake.
 *
 * With `idleMs`, an unused link closes once the peer has confirmed all its
 * frames, so that a later link cannot overtake them. A `send` in the meantime
 * keeps it open.
 */
export class OutboundLink {
  readonly #address: string;
  readonly #context: LinkContext;
  readonly #backoff: Backoff;
  /** Cuts the back-off short. */
  #pause: AbortController | undefined;
  readonly #closing = new AbortController();
  /** Aborts the current dial. */
  #attempt = new AbortController();
  /**
   * When the current dial will be considered hung. `Infinity` if the peer has
   * responded or no dial is in progress.
   */
  #hangsFromMs = Infinity;
  /**
   * True while `#run` is running. `send` starts it if necessary. It ends when
   * the link is closed, or when it gives up on an unreachable peer.
   */
  #running = false;
  /** True if the latest attempt to connect succeeded. */
  #wasReached = false;
  /** Set only while connected. */
  #channel: ByteChannel | undefined;
  /** Frames that wait for a connection, the oldest first. */
  #waiting: (readonly Envelope[])[] = [];
  #waitingBytes = 0;
  /**
   * True until the link first reports the peer's state. Until then the host
   * assumes that the peer is reachable, so accepted frames are not dropped.
   */
  #isUntried: boolean;
  /** Encoded frames for the next write. */
  readonly #out: Uint8Array[] = [];
  #outBytes = 0;
  /** Size of the current write in bytes. 0 if there is none. */
  #inFlightBytes = 0;
  #missedPings = 0;
  /** True if the latest report came from {@linkcode suspect}. */
  #isSuspected = false;
  #lastSendMs = 0;
  /** When the latest probe, a ping piggybacked on a frame, was sent. */
  #probedAtMs = 0;
  /** Whether that probe is still unanswered. */
  #isProbing = false;
  /**
   * Whether the next pong can be attributed to the probe, because all earlier
   * pings have had time to be answered.
   */
  #isMeasuring = false;
  /** Time of the latest ping. */
  #pingedAtMs = 0;
  /** Number of bytes in all writes on this connection. */
  #writtenBytes = 0;
  /** Stream offset of the oldest unanswered ping. */
  #pingedBytes: number | undefined;
  /** Stream offset of the latest answered ping. */
  #confirmedBytes = 0;
  /**
   * Deadline until which `RECEIVING` pongs count as signs of life. It is needed
   * because a corrupt length can leave the peer waiting for a frame that never
   * ends.
   */
  #receiveDeadlineMs: number | undefined;
  /**
   * The shortest round trip of a probe on this connection; initially the
   * duration of the handshake.
   */
  #roundTripMs = 0;
  readonly #role: "main" | "second";
  readonly #maxQueueBytes: number;
  /** A second connection, for heartbeats and small frames during a stall. */
  #second: OutboundLink | undefined;
  /** Time at which `#second` was last needed. */
  #overtakenAtMs = 0;
  /** Time of the latest `send`. Only kept with `idleMs`. */
  #usedAtMs = 0;
  /** True from an {@linkcode IDLE} ping until its pong. */
  #isConfirming = false;
  /** True if nothing was sent after the latest {@linkcode IDLE} ping. */
  #isQuiet = false;

  /** Creates a link. It does not connect before the first `send`. */
  constructor(
    address: string,
    context: LinkContext,
    role: "main" | "second" = "main",
  ) {
    this.#address = address;
    this.#context = context;
    this.#role = role;
    this.#isUntried = role === "main";
    const { minBackoffMs, maxBackoffMs, maxQueueBytes, random } =
      context.config;
    this.#maxQueueBytes = role === "main"
      ? maxQueueBytes
      : Math.min(maxQueueBytes, MAX_OVERTAKING_QUEUE_BYTES);
    const range = { minMs: minBackoffMs, maxMs: maxBackoffMs };
    this.#backoff = new Backoff(range, random);
  }

  /** Queues one frame. Returns `false` if the queue is full. */
  send(envelopes: readonly Envelope[]): boolean {
    if (this.#closing.signal.aborted) return false;
    if (this.#context.config.idleMs !== undefined) this.#usedAtMs = this.#now();
    this.#isQuiet = false;
    return this.#isStalled()
      ? this.#sendPastStall(envelopes)
      : this.#sendInOrder(envelopes);
  }

  #sendInOrder(envelopes: readonly Envelope[]): boolean {
    if (this.#channel === undefined) return this.#sendLater(envelopes);
    const waiting = this.#outBytes + this.#inFlightBytes;
    if (waiting >= this.#maxQueueBytes) return false;
    const frames = encodeFrames(envelopes, this.#context.config);
    if (frames === null) return false;
    // An empty queue accepts any size. Otherwise envelopes larger than
    // `maxQueueBytes` could never be sent.
    const queued = frames.reduce((sum, { length }) => sum + length, waiting);
    if (waiting > 0 && queued > this.#maxQueueBytes) return false;
    this.#enqueue(frames);
    this.#probe();
    this.#flush();
    return true;
  }

  /**
   * Redials at once because the peer has contacted this host (H33). The
   * back-off still applies if the last connection broke soon after its
   * handshake, or two hosts could drive each other into a reconnect loop.
   */
  contact(): void {
    this.#second?.contact();
    // Never abort a dial that the peer has answered, or two hosts dialling each
    // other could keep aborting each other's attempts.
    if (this.#now() >= this.#hangsFromMs) this.#attempt.abort();
    if (this.#wasReached) return;
    this.#backoff.reset();
    this.#pause?.abort();
  }

  /** Reports a connected peer as unreachable until its next pong. */
  suspect(reason: string): void {
    if (this.#channel === undefined) return;
    this.#reportState({
      type: "unreachable",
      reason,
      refused: false,
      isOpen: true,
    });
  }

  /** Closes the connection and drops the queue. */
  close(): void {
    this.#closing.abort();
    this.#attempt.abort();
    this.#second?.close();
    this.#dropWaiting();
    this.#channel?.destroy();
    this.#pause?.abort();
  }

  /**
   * Sends messages while the main connection is stalled. Urgent ones always
   * take the second connection.
   *
   * @returns Whether the non-urgent messages, if any, were queued. Counting the
   * urgent ones could report an ordered message as dropped although it arrives.
   */
  #sendPastStall(envelopes: readonly Envelope[]): boolean {
    if (mayOvertake(envelopes)) return this.#overtake(envelopes);
    const urgent = envelopes.filter(isUrgent);
    const isQueued = urgent.length === 0 || this.#overtake(urgent);
    if (urgent.length === envelopes.length) return isQueued;
    const rest = envelopes.filter((envelope) => !isUrgent(envelope));
    return mayOvertake(rest) ? this.#overtake(rest) : this.#sendInOrder(rest);
  }

  /** Sends messages on the second connection. */
  #overtake(envelopes: readonly Envelope[]): boolean {
    this.#want();
    this.#overtakenAtMs = this.#now();
    this.#second ??= new OutboundLink(this.#address, this.#context, "second");
    return this.#second.send(envelopes);
  }

  #isStalled(): boolean {
    // The second connection may work while the main one is being replaced.
    if (this.#channel === undefined) return this.#second?.isResponding === true;
    const limitMs = STALLED_MS + 2 * this.#roundTripMs;
    return this.#role === "main" && this.#isProbing &&
      this.#now() - this.#probedAtMs > limitMs;
  }

  /** True if the link is connected and the peer has responded recently. */
  get isResponding(): boolean {
    return this.#channel !== undefined && this.#missedPings <= 1;
  }

  /** Adds a ping to the next write, to notice a stalled connection. */
  #probe(): void {
    const now = this.#now();
    if (this.#isProbing || now - this.#probedAtMs < STALLED_MS) return;
    this.#isProbing = true;
    this.#isMeasuring = now - this.#pingedAtMs > 2 * this.#roundTripMs;
    this.#probedAtMs = now;
    this.#addPing();
  }

  #sendLater(envelopes: readonly Envelope[]): boolean {
    const bytes = envelopesBytes(envelopes);
    if (bytes > this.#maxQueueBytes) return false;
    this.#want();
    const isFull = this.#waiting.length >= MAX_FIRST_FRAMES ||
      this.#waitingBytes + bytes > this.#maxQueueBytes;
    // Frames for a peer that is known to be down may be dropped unnoticed.
    if (this.#isUntried ? isFull : hasOrdered(envelopes)) return false;
    // An empty frame only triggers a dial, so it must not evict a queued frame.
    if (envelopes.length > 0 || this.#waiting.length === 0) {
      this.#waiting.push(envelopes);
      this.#waitingBytes += bytes;
    }
    // Keep the newest frames, the most useful ones after a reconnect (H126).
    const maxCount = this.#isUntried ? MAX_FIRST_FRAMES : MAX_WAITING_FRAMES;
    while (
      this.#waiting.length > maxCount ||
      this.#waitingBytes > this.#maxQueueBytes
    ) this.#waitingBytes -= envelopesBytes(this.#waiting.shift() ?? []);
    if (!this.#running) {
      this.#running = true;
      this.#context.tasks.start(this.#run());
    }
    return true;
  }

  /**
   * Connects, and reconnects after a failure. Ends when the link is closed, or
   * when the peer is unreachable and `send` was not called recently.
   */
  async #run(): Promise<void> {
    const { signal } = this.#closing;
    while (!signal.aborted && this.#isWanted()) {
      // Do not dial twice at the same time.
      if (this.#second?.isResponding === false) this.#closeSecond();
      const startMs = this.#now();
      const opened = await this.#open();
      if (opened === undefined && this.#attempt.signal.aborted) continue;
      const wasReached = this.#wasReached;
      this.#wasReached = opened !== undefined;
      // An exiting process may accept a connection and then reset it. Retry at
      // once to find out whether the port is closed.
      if (opened === undefined && wasReached) continue;
      this.#roundTripMs = this.#now() - startMs;
      if (opened !== undefined) {
        const sinceMs = this.#now();
        await this.#drive(opened);
        if (signal.aborted) break;
        this.#lost();
        if (this.#now() - sinceMs >= PROVEN_AFTER_MS) {
          this.#backoff.reset();
          continue;
        }
      }
      if (signal.aborted) break;
      // Without new sends, each pause roughly doubles. Otherwise one forged
      // message could make this host dial an arbitrary address many times.
      const silentMs = this.#now() - this.#lastSendMs;
      this.#pause = new AbortController();
      await sleep(Math.max(this.#backoff.next(), silentMs), {
        clock: this.#context.config.clock,
        signal: this.#pause.signal,
      });
    }
    this.#running = false;
    this.#dropWaiting();
    this.#second?.close();
    this.#context.gaveUp(this.#address, this);
  }

  /** Makes the link try to connect soon. */
  #want(): void {
    const now = this.#now();
    // The next attempt may be seconds away if `send` was not called for a while.
    if (now - this.#lastSendMs > this.#context.config.maxBackoffMs) {
      this.#pause?.abort();
    }
    this.#lastSendMs = now;
  }

  /** Returns true if `send` was called recently. */
  #isWanted(): boolean {
    // Keep dialling until the first outcome is reported, so that the host
    // learns whether its queued frames were lost.
    if (this.#isUntried) return true;
    return !this.#isIdle() && this.#now() - this.#lastSendMs < FORGET_AFTER_MS;
  }

  #isIdle(): boolean {
    const { idleMs = Infinity } = this.#context.config;
    return this.#now() - this.#usedAtMs >= idleMs;
  }

  /** True if the link is idle and the peer has confirmed all its frames. */
  #isDrained(): boolean {
    const second = this.#second;
    return this.#isQuiet && !this.#isConfirming &&
      (second === undefined || !second.#running ||
        second.#isDrained());
  }

  #closeIfDrained(): void {
    if (this.#role === "second" || !this.#isDrained()) return;
    this.close();
    // Report this at once, so that the next `send` gets a new link.
    this.#context.gaveUp(this.#address, this);
  }

  /** Makes one attempt to connect. */
  async #open(): Promise<OpenedChannel | undefined> {
    this.#attempt = new AbortController();
    this.#hangsFromMs = this.#now() + HANGING_MS;
    const { signal } = this.#attempt;
    const onResponse = () => this.#hangsFromMs = Infinity;
    const options = { purpose: "messages", signal, onResponse } as const;
    try {
      return await openChannel(this.#context, this.#address, options);
    } catch (error) {
      this.#hangsFromMs = Infinity;
      if (signal.aborted) return undefined;
      const reason = messageOf(error);
      const isRejected = error instanceof RejectedError || isRaftError(error);
      const refused = error instanceof DialError && error.refused;
      // Drop the queued messages, because the host now considers them lost.
      // Delivered much later, they could overwrite newer data.
      if (this.#isUntried) this.#dropWaiting();
      this.#reportState(
        isRejected
          ? { type: "rejected", reason }
          : { type: "unreachable", reason, refused },
      );
      return undefined;
    }
  }

  #dropWaiting(): void {
    this.#waiting = [];
    this.#waitingBytes = 0;
  }

  /** Serves an open connection until it ends. */
  async #drive(
    { channel, reader, accept }: OpenedChannel,
  ): Promise<void> {
    const { config } = this.#context;
    if (this.#closing.signal.aborted) return channel.destroy();
    this.#channel = channel;
    this.#missedPings = 0;
    this.#isProbing = false;
    this.#isConfirming = this.#isQuiet = false;
    this.#writtenBytes = this.#confirmedBytes = 0;
    this.#pingedBytes = this.#receiveDeadlineMs = undefined;
    const { version: _version, ...peer } = accept;
    const connected = { type: "connected", ...peer } as const;
    this.#reportState(connected);
    this.#sendWaiting();
    const ticker = new Ticker({
      clock: config.clock,
      tickMs: config.keepaliveMs,
      onTick: () => this.#ping(),
    }).start();
    try {
      for (;;) {
        const frame = await reader.next();
        if (frame === null || frame.kind !== FRAME_KIND.pong) break;
        const pong = decodeControl("pong", frame.body);
        const isResponse = pong !== RECEIVING;
        if (!isResponse && this.#now() > (this.#receiveDeadlineMs ?? 0)) {
          continue;
        }
        if (this.#isSuspected) this.#reportState(connected);
        this.#missedPings = 0;
        if (isResponse) this.#responded();
        if (pong === IDLE) this.#isConfirming = false;
        this.#closeIfDrained();
      }
    } catch {
      // An error has the same effect as a normal end: the link dials again.
    } finally {
      ticker.stop();
      reader.dispose();
      channel.destroy();
      this.#channel = undefined;
      this.#out.length = this.#outBytes = 0;
    }
  }

  #responded(): void {
    this.#confirmedBytes = this.#pingedBytes ?? this.#confirmedBytes;
    this.#pingedBytes = this.#receiveDeadlineMs = undefined;
    if (!this.#isProbing) return;
    this.#isProbing = false;
    if (!this.#isMeasuring) return;
    const tookMs = this.#now() - this.#probedAtMs;
    this.#roundTripMs = Math.min(this.#roundTripMs, tookMs);
  }

  #lost(): void {
    this.#lastSendMs = this.#now();
    const { maxMissedPings } = this.#context.config;
    const reason = this.#missedPings >= Math.min(maxMissedPings, DEAD_PINGS)
      ? "no response to pings"
      : "the connection was lost";
    this.#reportState({ type: "unreachable", reason, refused: false });
  }

  #sendWaiting(): void {
    for (const envelopes of this.#waiting) {
      this.#enqueue(encodeFrames(envelopes, this.#context.config) ?? []);
    }
    this.#dropWaiting();
    this.#flush();
  }

  /**
   * Sends a ping, or closes the connection after too many missed ones. A
   * successful write does not prove that the peer is alive: if packets are
   * lost, the operating system keeps accepting data for many minutes.
   */
  #ping(): void {
    // With `idleMs`, keep the second connection until the main one closes. A
    // Durable Object stalls whenever its storage is slow, and reconnecting each
    // time would hit the Workers limit on new sockets.
    const keepsSecond = this.#context.config.idleMs !== undefined;
    if (!keepsSecond && this.#now() - this.#overtakenAtMs > FORGET_AFTER_MS) {
      this.#closeSecond();
    }
    const isDead = this.#missedPings >= this.#context.config.maxMissedPings ||
      this.#missedPings >= DEAD_PINGS && this.#second?.isResponding === true;
    if (isDead) {
      this.#channel?.destroy();
      return;
    }
    if (this.#missedPings === LATE_PINGS) {
      this.suspect("late responses to pings");
    }
    this.#missedPings++;
    this.#addPing();
    this.#flush();
  }

  #addPing(): void {
    this.#pingedAtMs = this.#now();
    const bytes = this.#writtenBytes + this.#outBytes;
    this.#pingedBytes ??= bytes;
    this.#receiveDeadlineMs ??= this.#now() +
      (bytes - this.#confirmedBytes) / MIN_BYTES_PER_MS;
    const asks = this.#isIdle() && !this.#isQuiet && !this.#isConfirming;
    if (asks) this.#isConfirming = this.#isQuiet = true;
    this.#enqueue([asks ? IDLE_PING : PING]);
  }

  #enqueue(frames: readonly Uint8Array[]): void {
    for (const frame of frames) {
      this.#out.push(frame);
      this.#outBytes += frame.length;
    }
  }

  /** Empties the queue, and returns its bytes. */
  #takeQueued(): Uint8Array {
    const frames = this.#out.splice(0);
    const only = frames.length === 1 ? frames[0] : undefined;
    this.#outBytes = 0;
    return only ?? joinBytes(frames);
  }

  #closeSecond(): void {
    this.#second?.close();
    this.#second = undefined;
  }

  /**
   * Starts a write if none is running. Frames that are sent during a write are
   * combined into the next write.
   */
  #flush(): void {
    const channel = this.#channel;
    if (channel === undefined || this.#inFlightBytes > 0) return;
    if (this.#out.length > 0) this.#context.tasks.start(this.#write(channel));
  }

  async #write(channel: ByteChannel): Promise<void> {
    try {
      while (this.#out.length > 0 && this.#channel === channel) {
        const bytes = this.#takeQueued();
        this.#inFlightBytes = bytes.length;
        this.#writtenBytes += bytes.length;
        await channel.write(bytes);
      }
    } catch {
      channel.destroy();
    } finally {
      this.#inFlightBytes = 0;
    }
    // A new connection may have opened while the write on the old one failed.
    this.#flush();
  }

  #now(): number {
    return this.#context.config.clock.now();
  }

  #reportState(state: PeerState): void {
    this.#isUntried = false;
    this.#isSuspected = state.type === "unreachable" && state.isOpen === true;
    if (this.#role === "main") this.#context.peerState(this.#address, state);
  }
}

/** Returns true if a frame need not wait for a stalled connection. */
function mayOvertake(envelopes: readonly Envelope[]): boolean {
  return envelopesBytes(envelopes) <= MAX_OVERTAKING_BYTES &&
    !hasOrdered(envelopes);
}

function hasOrdered(envelopes: readonly Envelope[]): boolean {
  return envelopes.some(({ isOrdered }) => isOrdered === true);
}
