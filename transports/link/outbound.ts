/**
 * One connection to a peer. It has a queue, is opened on demand, and sends pings
 * that check whether the peer still responds.
 *
 * @module
 */
import {
  envelopeBytes,
  envelopesBytes,
} from "../../src/contracts/envelopes.ts";
import { isRaftError, messageOf } from "../../src/contracts/errors.ts";
import {
  decodeControl,
  encodeControlFrame,
  encodeFrames,
  FRAME_KIND,
} from "../../src/codec/wire.ts";
import { joinBytes } from "../../src/util/bytes.ts";
import { type ByteChannel, DialError, HandshakeError } from "./channel.ts";
import {
  type Dialler,
  openChannel,
  type OpenedChannel,
  type Refusal,
  toRefusal,
} from "./handshake.ts";
import { ProbeError, type Probes } from "./probes.ts";
import { SendQueue } from "./send_queue.ts";
import { Backoff } from "./timing.ts";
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
 * The share of `maxMissedPings` after which a connection may be replaced early.
 * With very frequent pings, being late can still be mere jitter.
 */
const SILENT_RATIO = 1 / 8;
/** Without `idleMs`, a connection counts as unused after this long. */
export const UNUSED_MS = 10_000;

/** The parts of the transport that a link uses. */
export interface LinkContext extends Dialler {
  readonly tasks: Tasks;
  readonly probes: Probes;
  /** Reports a response that is damaged or violates the protocol. */
  readonly refused: (address: string, refusal: Refusal) => void;
}

export interface ConnectionEvents {
  /** Set only for a data connection, because its losses take the link down. */
  readonly probes?: Probes;
  onState(state: PeerState): void;
  /** Called once: when closed, idle, or no longer dialling an unreachable peer. */
  onEnd(): void;
  /** While this returns true, the connection stays open although it is idle. */
  isNeeded?(): boolean;
  /** Called at each ping once an open connection has been silent for a while. */
  onSilence?(): void;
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
export class OutboundConnection {
  readonly #address: string;
  readonly #context: LinkContext;
  readonly #events: ConnectionEvents;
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
  #hasStarted = false;
  /** True if the latest attempt to connect succeeded. */
  #wasReached = false;
  /** Set only while connected. */
  #channel: ByteChannel | undefined;
  readonly #queue = new SendQueue();
  #isPingDue = false;
  /** Bytes of messages that were written to the current connection. */
  #writtenBytes = 0;
  /** How many of them the peer has confirmed. */
  #confirmedBytes = 0;
  /** The size of the largest unconfirmed frame of entries, and its end in the stream. */
  #largest = { bytes: 0, end: 0 };
  #isUntried = true;
  #isHoldingData = false;
  /** Size of the current write in bytes. 0 if there is none. */
  #inFlightBytes = 0;
  #missedPings = 0;
  #openedAtMs = 0;
  /** Time of the latest pong, or else of the handshake. */
  #respondedAtMs = 0;
  /** Cancels the probe of {@linkcode replaceIfDead}. */
  #silence: AbortController | undefined;
  /** True during {@linkcode dropIfStalled}. */
  #isProbing = false;
  /** True if the latest report came from {@linkcode suspect}. */
  #isSuspected = false;
  #lastSendMs = 0;
  /** Time of the latest `send`. */
  #usedAtMs = 0;

  /** Does not connect before the first `send`. */
  constructor(address: string, context: LinkContext, events: ConnectionEvents) {
    this.#address = address;
    this.#context = context;
    this.#events = events;
    this.#backoff = new Backoff(context.config);
  }

  /**
   * True until the first state is reported. Until then the host assumes that the
   * peer is reachable, so accepted frames are not dropped.
   */
  get isUntried(): boolean {
    return this.#isUntried;
  }

  get isConnected(): boolean {
    return this.#channel !== undefined;
  }

  /** True if connected, and a pong has arrived within the last two pings. */
  get isResponding(): boolean {
    return this.isConnected && this.#missedPings < LATE_PINGS;
  }

  /** Returns true if this connection has responded since `other` was opened. */
  hasRespondedSince(other: OutboundConnection): boolean {
    return this.#respondedAtMs >= other.#openedAtMs;
  }

  /** True if unused, and the peer has confirmed all frames. */
  get isDrained(): boolean {
    return this.#isIdle(UNUSED_MS) && this.#queue.length === 0 &&
      this.#confirmedBytes === this.#writtenBytes;
  }

  /** Queues one frame. Returns `false` if it does not fit. */
  send(envelopes: readonly Envelope[]): boolean {
    const { maxFrameBytes, maxQueueBytes } = this.#context.config;
    if (this.#closing.signal.aborted) return false;
    this.#usedAtMs = this.#now();
    if (!this.isConnected) return this.#sendLater(envelopes);
    if (envelopes.length === 0) return true;
    const isTooLarge = (envelope: Envelope) =>
      envelopeBytes(envelope) > maxFrameBytes;
    const bytes = envelopesBytes(envelopes);
    if (bytes > maxFrameBytes && envelopes.some(isTooLarge)) return false;
    // An empty queue accepts any size. Otherwise envelopes larger than
    // `maxQueueBytes` could never be sent.
    const waiting = this.#queue.bytes + this.#inFlightBytes;
    if (waiting > 0 && waiting + bytes > maxQueueBytes) return false;
    this.#queue.push(envelopes);
    this.#flush();
    return true;
  }

  /** While data is held, only urgent messages are written. */
  holdData(isHeld: boolean): void {
    this.#isHoldingData = isHeld;
    this.#flush();
  }

  /**
   * Redials at once because the peer has contacted this host (H33). The
   * back-off still applies if the last connection broke soon after its
   * handshake, or two hosts could drive each other into a reconnect loop.
   */
  contact(): void {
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

  /**
   * Replaces this silent connection if a probe on a new one arrives before it
   * responds. A firewall or NAT has then forgotten it. A peer that is only busy
   * or distant answers the older pings first.
   */
  async replaceIfDead(): Promise<void> {
    const channel = this.#channel;
    if (channel === undefined || this.#silence !== undefined) return;
    const { signal } = this.#silence = new AbortController();
    try {
      await this.#context.probes.send(this.#address, { signal });
      if (!signal.aborted) channel.destroy();
    } catch {
      // The pings will time out, unless the connection recovers.
    }
  }

  /**
   * Drops the connection if a probe shows that only small messages arrive. It
   * would not notice by itself while it carries no others.
   */
  async dropIfStalled(): Promise<void> {
    const { probes } = this.#context;
    const channel = this.#channel;
    if (channel === undefined || this.#isProbing) return;
    this.#isProbing = true;
    try {
      await probes.send(this.#address, { signal: this.#closing.signal });
    } catch (error) {
      if (!(error instanceof ProbeError) || channel !== this.#channel) return;
      probes.lost(this.#address, 0, true);
      channel.destroy();
    } finally {
      this.#isProbing = false;
    }
  }

  /** Closes the connection and drops the queue. */
  close(): void {
    if (this.#closing.signal.aborted) return;
    this.#closing.abort();
    this.#attempt.abort();
    this.#queue.clear();
    this.#channel?.destroy();
    this.#pause?.abort();
    this.#events.onEnd();
  }

  #sendLater(envelopes: readonly Envelope[]): boolean {
    const { maxQueueBytes } = this.#context.config;
    const queue = this.#queue;
    const bytes = envelopesBytes(envelopes);
    if (bytes > maxQueueBytes) return false;
    this.#want();
    const isFull = queue.length >= MAX_FIRST_FRAMES ||
      queue.bytes + bytes > maxQueueBytes;
    // Frames for a peer that is known to be down may be dropped unnoticed.
    if (this.#isUntried ? isFull : !envelopes.every(mayWait)) return false;
    if (envelopes.length > 0) queue.push(envelopes);
    // Keep the newest frames, the most useful ones after a reconnect (H126).
    const maxCount = this.#isUntried ? MAX_FIRST_FRAMES : MAX_WAITING_FRAMES;
    while (queue.length > maxCount || queue.bytes > maxQueueBytes) {
      queue.dropOldest();
    }
    if (!this.#hasStarted) {
      this.#hasStarted = true;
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
      const opened = await this.#open();
      if (opened === undefined && this.#attempt.signal.aborted) continue;
      const wasReached = this.#wasReached;
      this.#wasReached = opened !== undefined;
      // An exiting process may accept a connection and then reset it. Retry at
      // once to find out whether the port is closed.
      if (opened === undefined && wasReached) continue;
      if (opened !== undefined) {
        await this.#drive(opened);
        if (signal.aborted) break;
        this.#lost();
        if (this.#now() - this.#openedAtMs >= PROVEN_AFTER_MS) {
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
    this.close();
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

  #isIdle(defaultMs = Infinity): boolean {
    const { idleMs = defaultMs } = this.#context.config;
    return this.#now() - this.#usedAtMs >= idleMs;
  }

  /** Makes one attempt to connect. */
  async #open(): Promise<OpenedChannel | undefined> {
    this.#attempt = new AbortController();
    const { probes } = this.#events;
    const { signal } = this.#attempt;
    const onResponse = () => this.#hangsFromMs = Infinity;
    const options = { purpose: "messages", signal, onResponse } as const;
    try {
      if (probes?.isDue(this.#address)) {
        this.#hangsFromMs = this.#now() + HANGING_MS;
        await probes.verify(this.#address, options);
      }
      this.#hangsFromMs = this.#now() + HANGING_MS;
      return await openChannel(this.#context, this.#address, options);
    } catch (error) {
      this.#hangsFromMs = Infinity;
      if (signal.aborted) return undefined;
      const reason = messageOf(error);
      const refusal = isRaftError(error) && toRefusal(error);
      if (refusal) this.#context.refused(this.#address, refusal);
      const isRefusal = error instanceof HandshakeError || isRaftError(error);
      const refused = error instanceof DialError && error.refused;
      // Drop the queued messages, because the host now considers them lost.
      // Delivered much later, they could overwrite newer data.
      if (this.#isUntried) this.#queue.clear();
      this.#reportState(
        isRefusal
          ? { type: "handshakeRefused", reason }
          : { type: "unreachable", reason, refused },
      );
      return undefined;
    }
  }

  /** Serves an open connection until it ends. */
  async #drive(
    { channel, reader, accept }: OpenedChannel,
  ): Promise<void> {
    const { config } = this.#context;
    if (this.#closing.signal.aborted) return channel.destroy();
    this.#channel = channel;
    this.#openedAtMs = this.#respondedAtMs = this.#now();
    this.#missedPings = this.#writtenBytes = this.#confirmedBytes = 0;
    this.#largest = { bytes: 0, end: 0 };
    // The version only keeps distant releases apart. It changes no message.
    const { version: _version, ...peer } = accept;
    const connected = { type: "connected", ...peer } as const;
    this.#reportState(connected);
    this.#flush();
    const ticker = new Ticker({
      clock: config.clock,
      tickMs: config.keepaliveMs,
      onTick: () => this.#ping(),
    }).start();
    try {
      for (;;) {
        const frame = await reader.next();
        if (frame === null || frame.kind !== FRAME_KIND.pong) break;
        this.#confirm(decodeControl("pong", frame.body));
        if (this.#isSuspected) this.#reportState(connected);
        const isDone = this.isDrained && config.idleMs !== undefined;
        if (isDone && !this.#events.isNeeded?.()) return this.close();
      }
    } catch (error) {
      // The link dials again, as after a normal end.
      const refusal = toRefusal(error);
      if (refusal) this.#context.refused(this.#address, refusal);
    } finally {
      ticker.stop();
      reader.dispose();
      channel.destroy();
      this.#channel = undefined;
      this.#queue.clear();
      this.#isPingDue = false;
      this.#endSilence();
    }
  }

  /** Handles a pong. */
  #confirm(bytes: number): void {
    this.#missedPings = 0;
    this.#respondedAtMs = this.#now();
    this.#endSilence();
    this.#confirmedBytes = bytes;
    if (bytes < this.#largest.end) return;
    this.#events.probes?.confirmed(this.#address, this.#largest.bytes);
    this.#largest = { bytes: 0, end: 0 };
  }

  #endSilence(): void {
    this.#silence?.abort();
    this.#silence = undefined;
  }

  #lost(): void {
    this.#lastSendMs = this.#now();
    const { maxMissedPings } = this.#context.config;
    const hasTimedOut = this.#missedPings >= maxMissedPings;
    this.#events.probes?.lost(this.#address, this.#largest.bytes, hasTimedOut);
    const reason = hasTimedOut
      ? "no response to pings"
      : "the connection was lost";
    this.#reportState({ type: "unreachable", reason, refused: false });
  }

  /**
   * Sends a ping, or closes the connection after too many missed ones. A
   * successful write does not prove that the peer is alive: if packets are
   * lost, the operating system keeps accepting data for many minutes.
   */
  #ping(): void {
    const { maxMissedPings } = this.#context.config;
    if (this.#missedPings >= maxMissedPings) {
      this.#channel?.destroy();
      return;
    }
    if (this.#missedPings === LATE_PINGS) {
      this.suspect("late responses to pings");
    }
    const isSilent = !this.isResponding &&
      this.#missedPings >= SILENT_RATIO * maxMissedPings;
    if (isSilent) this.#events.onSilence?.();
    this.#missedPings++;
    this.#isPingDue = true;
    this.#flush();
  }

  /** Starts a write if none is running. */
  #flush(): void {
    const channel = this.#channel;
    if (channel === undefined || this.#inFlightBytes > 0) return;
    const { config, tasks } = this.#context;
    const frames = this.#isPingDue
      ? [encodeControlFrame("ping", this.#writtenBytes)]
      : [];
    this.#isPingDue = false;
    const taken = this.#isHoldingData
      ? this.#queue.takeUrgent()
      : this.#queue.takeBatch();
    for (const envelopes of taken) {
      // Track only frames with entries, because only their loss keeps a leader
      // from committing. A proposal that is too large must fail alone, instead
      // of taking the link down.
      const isReplication = envelopes.some(hasEntries);
      for (const frame of encodeFrames(envelopes, config.maxFrameBytes) ?? []) {
        frames.push(frame);
        this.#writtenBytes += frame.length;
        if (!isReplication || frame.length <= this.#largest.bytes) continue;
        this.#largest = { bytes: frame.length, end: this.#writtenBytes };
      }
    }
    const bytes = frames.length > 1 ? joinBytes(frames) : frames[0];
    if (bytes !== undefined) tasks.start(this.#write(channel, bytes));
  }

  async #write(channel: ByteChannel, bytes: Uint8Array): Promise<void> {
    this.#inFlightBytes = bytes.length;
    try {
      await channel.write(bytes);
    } catch {
      channel.destroy();
    }
    this.#inFlightBytes = 0;
    this.#flush();
  }

  #now(): number {
    return this.#context.config.clock.now();
  }

  #reportState(state: PeerState): void {
    this.#isUntried = false;
    this.#isSuspected = state.type === "unreachable" && state.isOpen === true;
    this.#events.onState(state);
  }
}

/**
 * Returns true if an envelope may be queued for a peer that is known to be down.
 * Entries may not: after a failed dial, the leader considers them lost and sends
 * them again, so both copies would cross the link.
 */
function mayWait(envelope: Envelope): boolean {
  return !envelope.isOrdered && !hasEntries(envelope);
}

function hasEntries({ message }: Envelope): boolean {
  return message.type === "appendEntries" && message.entries.length > 0;
}
