/**
 * Keeps a link down while it cannot carry data.
 *
 * Some faults stop only large messages, such as a wrong MTU or a proxy's size
 * limit. Reconnecting then succeeds, and heartbeats would keep a leader in office
 * that cannot replicate. So a link that has lost data reconnects only after a
 * _probe_, a padded message on a connection of its own, has arrived. This turns a
 * partial fault into a partition, which Raft handles.
 *
 * @module
 */
import {
  decodeControl,
  encodeControlFrame,
  FRAME_KIND,
  writeHeader,
} from "../../src/codec/wire.ts";
import type { Problem } from "../../src/contracts/problems.ts";
import { joinBytes } from "../../src/util/bytes.ts";
import { setNewest } from "../../src/util/maps.ts";
import { type Dialler, openChannel, type OpenOptions } from "./handshake.ts";
import { Watchdog } from "./timing.ts";

/** More than a jumbo frame, but within TCP's initial congestion window. */
const SMALL_PROBE_BYTES = 12 << 10;
/** Probes grow in steps, because a large one takes seconds on a slow link. */
const GROWTH = 16;
/** Stands for the pings and small messages that precede a frame. */
const MARGIN_BYTES = 1 << 10;
/**
 * How long after a loss probes may be as large as the lost frame. By then, another leader has
 * usually discarded the command, and a small probe is enough.
 */
const LARGE_PROBES_MS = 30_000;
/** A link is listed as stalled once it has retried its probe for this long. */
const PERSISTENT_MS = 2_000;
/** It is no longer listed after this long without a probe. */
const LISTED_MS = 15_000;
/** Unknown hosts can claim any address (H126). */
const MAX_LINKS = 256;

type DialOptions = Omit<OpenOptions, "purpose">;

/** The data connections that a link has lost since it last made progress. */
interface Losses {
  /** A timeout counts twice. */
  readonly count: number;
  /** Size of the largest unconfirmed frame of entries on the latest of them. */
  readonly bytes: number;
  readonly lastMs: number;
  /** True once a probe has arrived since. */
  isProbed: boolean;
}

/** Consecutive probes that have not arrived, although the handshakes worked. */
interface Stall {
  readonly sinceMs: number;
  readonly lastMs: number;
}

/** The handshake of a probe has succeeded, but its padding has not arrived. */
export class ProbeError extends Error {}

/** Outlives the links of a transport, which end whenever they are unused. */
export class Probes {
  readonly #dialler: Dialler;
  readonly #losses = new Map<string, Losses>();
  /** By direction and address, such as `to a:1`. */
  readonly #stalls = new Map<string, Stall>();

  constructor(dialler: Dialler) {
    this.#dialler = dialler;
  }

  /**
   * Records the end of a data connection.
   *
   * @param bytes Size of its largest unconfirmed frame of entries.
   * @param hasTimedOut Whether the peer had stopped confirming bytes.
   */
  lost(address: string, bytes: number, hasTimedOut: boolean): void {
    const earlier = this.#losses.get(address) ?? { count: 0, bytes: 0 };
    // A leader halves its appends after a loss, which may already solve the
    // problem. So the loss of a smaller frame is not counted.
    const isSmaller = bytes < 0.75 * earlier.bytes;
    // A single reset is common, so it triggers no probe. A timeout counts
    // twice, because it has already cost seconds.
    const weight = hasTimedOut ? 2 : 1;
    const count = Math.max(earlier.count + (isSmaller ? 0 : weight), weight);
    const losses = { count, bytes, lastMs: this.#now(), isProbed: false };
    setNewest(this.#losses, address, losses, MAX_LINKS);
  }

  /** Records that the peer has confirmed a frame of this size. */
  confirmed(address: string, bytes: number): void {
    this.clearStall("to", address);
    // Half is enough, because a retry may be batched differently.
    const lostBytes = this.#losses.get(address)?.bytes ?? Infinity;
    if (2 * bytes >= lostBytes) this.#losses.delete(address);
  }

  /** Returns true if the next data connection must wait for {@linkcode verify}. */
  isDue(address: string): boolean {
    const losses = this.#losses.get(address);
    return losses !== undefined && losses.count > 1 && !losses.isProbed;
  }

  /**
   * Sends a probe whose size depends on the link's losses.
   *
   * @throws If it does not arrive.
   */
  async verify(address: string, options: DialOptions): Promise<void> {
    const losses = this.#losses.get(address);
    if (losses === undefined) return;
    const isRecent = this.#now() - losses.lastMs < LARGE_PROBES_MS;
    const limit = SMALL_PROBE_BYTES * GROWTH ** (losses.count - 2);
    const fullBytes = losses.bytes + MARGIN_BYTES;
    const bytes = isRecent ? Math.min(limit, fullBytes) : 0;
    try {
      await this.send(address, options, bytes);
    } catch (error) {
      // A peer that is down explains the losses, unless a probe has failed too.
      const isDown = !options.signal.aborted &&
        !this.#stalls.has(`to ${address}`);
      if (isDown) this.#losses.delete(address);
      throw error;
    }
    losses.isProbed = true;
    if (Math.max(bytes, SMALL_PROBE_BYTES) < fullBytes) return;
    this.#losses.delete(address);
  }

  /**
   * Sends a probe of at least `bytes` on a new connection.
   *
   * @throws {ProbeError} If it does not arrive. Also the errors of `openChannel`.
   */
  async send(address: string, options: DialOptions, bytes = 0): Promise<void> {
    const { config } = this.#dialler;
    const { channel, reader } = await openChannel(this.#dialler, address, {
      ...options,
      purpose: "probe",
    });
    this.noteAttempt("to", address);
    const padding = this.#encodePadding(bytes);
    const watchdog = new Watchdog(channel, config, config.maxMissedPings);
    const abort = () => channel.destroy();
    options.signal.addEventListener("abort", abort);
    try {
      options.signal.throwIfAborted();
      const ping = encodeControlFrame("ping", padding.length);
      channel.write(joinBytes([padding, ping])).catch(abort);
      for (;;) {
        const frame = await watchdog.next(reader).catch(() => null);
        if (frame?.kind !== FRAME_KIND.pong) break;
        if (decodeControl("pong", frame.body) < padding.length) continue;
        return this.clearStall("to", address);
      }
      throw new ProbeError(
        `Cannot use the connection: a test message of ${padding.length} bytes did not arrive`,
      );
    } finally {
      options.signal.removeEventListener("abort", abort);
      watchdog.stop();
      reader.dispose();
      channel.destroy();
    }
  }

  /** Records the handshake of a probe. */
  noteAttempt(direction: "to" | "from", address: string): void {
    const link = `${direction} ${address}`;
    const now = this.#now();
    const { lastMs = -Infinity, sinceMs = now } = this.#stalls.get(link) ?? {};
    const isSameStall = now - lastMs < LISTED_MS;
    const stall = { sinceMs: isSameStall ? sinceMs : now, lastMs: now };
    setNewest(this.#stalls, link, stall, MAX_LINKS);
  }

  /** Called when a probe has arrived, or the link turns out to be in use. */
  clearStall(direction: "to" | "from", address: string): void {
    this.#stalls.delete(`${direction} ${address}`);
  }

  problems(): Problem[] {
    const now = this.#now();
    return [...this.#stalls].flatMap(([link, { lastMs, sinceMs }]) =>
      lastMs - sinceMs < PERSISTENT_MS || now - lastMs >= LISTED_MS ? [] : {
        code: "linkStalled",
        subject: link,
        message:
          `the link ${link} connects, but large messages do not arrive, so it is not used. Check the network's MTU, the size limits of proxies (in nginx, set \`client_max_body_size 0\`), and that all hosts have the same \`maxFrameBytes\``,
      }
    );
  }

  #encodePadding(bytes: number): Uint8Array {
    const { maxFrameBytes, random } = this.#dialler.config;
    const length = Math.min(Math.max(bytes, SMALL_PROBE_BYTES), maxFrameBytes);
    const frame = new Uint8Array(length);
    // A tunnel could compress zeros into one small packet.
    frame.set(frame.subarray(0, SMALL_PROBE_BYTES).map(() => 256 * random()));
    writeHeader(frame, FRAME_KIND.padding);
    return frame;
  }

  #now(): number {
    return this.#dialler.config.clock.now();
  }
}
