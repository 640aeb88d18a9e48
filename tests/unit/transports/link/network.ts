/** Hosts with simulated connections and a simulated clock. */
import type { Clock } from "../../../../src/util/clock.ts";
import { Host } from "../../../../src/testing/suites/transport_host.ts";
import {
  type ByteChannel,
  DialError,
  type ListenEvents,
  type SocketFactory,
} from "../../../../transports/link/channel.ts";
import { LinkTransport } from "../../../../transports/link/link_transport.ts";
import {
  type LinkOptions,
  resolveLinkOptions,
} from "../../../../transports/link/options.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks } from "../../../support/host/world.ts";
import { seededRandom } from "../../../support/random.ts";

/** What happens to written bytes. Loss is silent, and `distant` adds 100 ms. */
type Condition = "clear" | "distant" | "slow" | "lost" | "stuck";

/** Bytes that arrive in each millisecond if the network is slow. */
export const SLOW_BYTES_PER_MS = 100;

/** Larger writes reset their connection, or are lost with all that follows. */
interface SizeLimit {
  readonly maxBytes: number;
  readonly how: "lost" | "reset";
}

/** One end of a simulated connection. */
class End implements ByteChannel {
  readonly remote = "test";
  condition: Condition;
  other: End | undefined;
  /** Changes the bytes that arrive here. */
  edit: (bytes: Uint8Array) => Uint8Array | null = (bytes) => bytes;
  limit: () => SizeLimit | undefined = () => undefined;
  readonly #clock: ManualClock;
  readonly #arrived: Uint8Array[] = [];
  #wake: () => void = () => {};
  #isClosed = false;

  constructor(clock: ManualClock, condition: Condition) {
    this.#clock = clock;
    this.condition = condition;
  }

  async read(): Promise<Uint8Array | null> {
    while (this.#arrived.length === 0 && !this.#isClosed) {
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    return this.#arrived.shift() ?? null;
  }

  async write(bytes: Uint8Array): Promise<void> {
    if (this.#isClosed) throw new Error("Cannot write: closed");
    const { how, maxBytes = Infinity } = this.limit() ?? {};
    if (bytes.length > maxBytes) {
      if (how === "reset") return this.destroy();
      this.condition = "lost";
    }
    if (this.condition === "stuck") await new Promise(() => {});
    if (this.condition === "clear") this.other?.arrive(bytes.slice());
    if (this.condition === "distant") {
      const copy = bytes.slice();
      this.#clock.setTimer(() => this.other?.arrive(copy), 100);
    }
    if (this.condition !== "slow") return;
    for (let at = 0; at < bytes.length; at += 100 * SLOW_BYTES_PER_MS) {
      const part = bytes.slice(at, at + 100 * SLOW_BYTES_PER_MS);
      const ms = part.length / SLOW_BYTES_PER_MS;
      await new Promise<void>((resolve) => {
        this.#clock.setTimer(resolve, ms);
      });
      this.other?.arrive(part);
    }
  }

  end(): Promise<void> {
    this.destroy();
    return Promise.resolve();
  }

  destroy(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#wake();
    if (this.condition !== "lost") this.other?.destroy();
  }

  arrive(bytes: Uint8Array): void {
    const edited = this.edit(bytes);
    if (edited !== null) this.#arrived.push(edited);
    this.#wake();
  }
}

/** A network whose connections fail in the way that a test chooses. */
export class Network {
  readonly clock = new ManualClock();
  /** The dialler's ends of all connections and attempts, the oldest first. */
  readonly dials: End[] = [];
  /** The condition of new connections. */
  condition: Condition = "clear";
  /** Applies to the writes of all diallers. */
  limit: SizeLimit | undefined;
  /** Changes the bytes of a connection, in both directions. `null` drops them. */
  edit: (
    bytes: Uint8Array,
    dialler: string,
    acceptor: string,
  ) => Uint8Array | null = (
    bytes,
  ) => bytes;
  readonly #listeners = new Map<string, ListenEvents>();
  readonly #random = seededRandom(1);

  transport(
    address: string,
    setup: LinkOptions = {},
    clock: Clock = this.clock,
  ): LinkTransport {
    const sockets: SocketFactory = {
      dial: (at, signal) => this.#dial(address, at, signal),
      listen: (at, events) => {
        this.#listeners.set(at, events);
        return Promise.resolve({ close: () => Promise.resolve() });
      },
    };
    const options = {
      maxFrameBytes: 1 << 20,
      random: this.#random,
      ...setup,
      tuning: { maxQueueBytes: 2 << 20, ...setup.tuning },
    };
    return new LinkTransport(
      sockets,
      resolveLinkOptions(options, clock),
    );
  }

  async host(address: string, setup: LinkOptions = {}): Promise<Host> {
    const transport = this.transport(address, setup);
    const host = new Host(transport, { deployment: "tests", address });
    await host.start();
    return host;
  }

  /** Advances the time, and calls `each` every 10 ms. */
  async run(ms: number, each: () => void = () => {}): Promise<void> {
    const end = this.clock.now() + ms;
    while (this.clock.now() < end) {
      each();
      await microtasks();
      const next = this.clock.now() + 10;
      while (this.clock.fireNext(next)) await microtasks();
    }
  }

  /**
   * Ends the process of a host that all others have dialled. Its port accepts
   * one more connection and resets it, and then refuses all others.
   */
  kill(address: string): void {
    const accept = (end: ByteChannel) => {
      this.#listeners.delete(address);
      end.destroy();
    };
    this.#listeners.set(address, { accept, refused: () => {} });
    for (const end of this.dials) end.destroy();
  }

  /** Opens a connection to a host that sends nothing. */
  openSilent(address: string): void {
    this.#listeners.get(address)?.accept(new End(this.clock, "clear"));
  }

  /** Connects to a host. The test sends the data. */
  open(address: string): End {
    const near = new End(this.clock, "clear");
    const far = new End(this.clock, "clear");
    near.other = far;
    far.other = near;
    this.#listeners.get(address)?.accept(far);
    return near;
  }

  #dial(
    from: string,
    address: string,
    signal: AbortSignal,
  ): Promise<ByteChannel> {
    const near = new End(this.clock, this.condition);
    this.dials.push(near);
    const listener = this.#listeners.get(address);
    if (this.condition === "lost") {
      return new Promise((_, reject) => {
        signal.addEventListener("abort", () => reject(signal.reason));
      });
    }
    if (listener === undefined) {
      const error = new DialError("Cannot connect", { refused: true });
      return Promise.reject(error);
    }
    const isDistant = this.condition === "distant";
    const far = new End(this.clock, isDistant ? "distant" : "clear");
    near.other = far;
    far.other = near;
    near.edit = far.edit = (bytes) => this.edit(bytes, from, address);
    near.limit = () => this.limit;
    listener.accept(far);
    return Promise.resolve(near);
  }
}
