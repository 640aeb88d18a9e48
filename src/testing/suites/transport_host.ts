/**
 * A host that records every call that its transport makes.
 *
 * @module
 */
import { openChannel } from "../../../transports/link/handshake.ts";
import { diallerOf } from "../../../transports/link/link_transport.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
  TransportIdentity,
} from "../../contracts/transport.ts";
import { joinBytes } from "../../util/bytes.ts";
import { SAMPLES } from "./transport_samples.ts";
import { sleep } from "../../util/timers.ts";
import { isSame } from "../../util/is_same.ts";

/** The options that a case needs for its transport. */
export interface TransportSetup {
  /** The supported protocol versions. Default: all. */
  readonly protocol?: { readonly min: number; readonly max: number };
}

/**
 * A peer that completes the handshake correctly and then sends arbitrary bytes.
 */
export interface RawPeer {
  /** The address to connect to. */
  readonly target: string;
  /** The peer's own address in the handshake. */
  readonly from: string;
  /** The peer's deployment in the handshake. */
  readonly deployment: string;
  /** The bytes that the peer sends after the handshake. */
  readonly bytes: Uint8Array;
}

/** The transport under test. */
export interface TransportSuiteOptions {
  /** Creates a transport. All transports of the suite share one network. */
  create(setup: TransportSetup): Transport;
  /** Returns an unused address that `start` can listen on. */
  freeAddress(): Promise<string>;
  /**
   * Connects as `peer` and sends its bytes. Resolves when the transport under
   * test has closed the connection. Omit it if `create` returns a built-in
   * network transport or the result of `createTransport`.
   */
  actRaw?(peer: RawPeer): Promise<void>;
  /**
   * Whether the transport can detect a refused connection. It must report
   * `refused` if and only if this is true.
   *
   * @default {true}
   */
  readonly detectsRefusal?: boolean | undefined;
}

/** Test cases, keyed by the rule that they check. */
export type TransportCases = Readonly<
  Record<string, (fixture: TransportFixture) => Promise<void>>
>;

export const DEPLOYMENT = "suite";
/** A no-op frame. */
export const HELLO: readonly Envelope[] = [
  { group: 1, message: SAMPLES.timeoutNow },
];

/** How long a case waits for a condition. Correct transports need less. */
const TIMEOUT_MS = 20_000;
const PAUSE_MS = 10;

/**
 * Polls `condition`, which may resend lost messages.
 *
 * @throws {Error} If it is still false at the timeout.
 */
export async function eventually(
  what: string,
  condition: () => boolean,
): Promise<void> {
  const giveUpMs = performance.now() + TIMEOUT_MS;
  while (!condition()) {
    check(performance.now() <= giveUpMs, `timeout while waiting for: ${what}`);
    await sleep(PAUSE_MS);
  }
}

export function check(condition: boolean, what: string): void {
  if (!condition) {
    throw new Error(`The transport violates its contract: ${what}`);
  }
}

export async function rejects(
  what: string,
  task: Promise<unknown>,
): Promise<void> {
  const outcome = await task.then(() => "resolved", () => "rejected");
  check(outcome === "rejected", what);
}

/** A snapshot that the host received completely. */
export interface TakenSnapshot {
  readonly address: string;
  readonly transfer: Omit<SnapshotTransfer, "chunks">;
  readonly bytes: Uint8Array;
}

export class Host implements TransportHandler {
  readonly transport: Transport;
  readonly received: {
    readonly address: string;
    readonly envelopes: readonly Envelope[];
    readonly storageId: string | null;
  }[] = [];
  readonly refusals: {
    readonly code: string;
    readonly reason: string;
    /** The address that the peer claimed to have, if it is known. */
    readonly address?: string;
  }[] = [];
  readonly snapshots: TakenSnapshot[] = [];
  /** Bytes of a snapshot that arrived before its connection broke. */
  kept: Uint8Array = new Uint8Array(0);
  /** Number of snapshots that are arriving. */
  openSnapshots = 0;
  /** Error that the host throws after the first chunk of a snapshot. */
  snapshotFailure: Error | undefined;
  /** Number of snapshot bytes received, including incomplete snapshots. */
  snapshotBytes = 0;
  /** Whether the host resumes interrupted snapshots. */
  keepsParts = false;
  /** Whether `snapshot` resolves after the first chunk and ignores the rest. */
  skipsSnapshots = false;
  readonly identity: TransportIdentity;
  readonly #states: { readonly address: string; readonly state: PeerState }[] =
    [];

  constructor(transport: Transport, identity: TransportIdentity) {
    this.transport = transport;
    this.identity = identity;
  }

  get address(): string {
    return this.identity.address;
  }

  get envelopes(): Envelope[] {
    return this.received.flatMap(({ envelopes }) => envelopes);
  }

  start(): Promise<void> {
    return this.transport.start(this.identity, this);
  }

  /** Sends a message repeatedly until `peer` receives it. */
  async connect(peer: Host): Promise<void> {
    const before = peer.received.length;
    await eventually("the frame arrives", () => {
      this.transport.send(peer.address, HELLO);
      return peer.received.length > before;
    });
  }

  /** Sends a frame until it has arrived, and returns the receiver's copy. */
  async deliver(peer: Host, frame: readonly Envelope[]): Promise<unknown> {
    // A transport may split a frame.
    const find = () =>
      frame.map((sent) =>
        peer.envelopes.find((envelope) => isSame(envelope, sent))
      );
    await eventually("the frame arrives unchanged", () => {
      this.transport.send(peer.address, frame);
      return !find().includes(undefined);
    });
    return find();
  }

  /** All reported states of the peer at `address`, oldest first. */
  states(address: string): readonly PeerState[] {
    return this.#states.filter((change) => change.address === address)
      .map(({ state }) => state);
  }

  /**
   * The states of the peer at `address` from the first connection on. On a busy
   * host, earlier attempts to connect can time out.
   */
  statesSinceConnected(address: string): readonly PeerState[] {
    const states = this.states(address);
    return states.slice(states.findIndex(({ type }) => type === "connected"));
  }

  sendSnapshot(
    peer: Host,
    transfer: SnapshotTransfer,
    signal: AbortSignal = new AbortController().signal,
  ): Promise<void> {
    return this.transport.sendSnapshot(peer.address, transfer, signal);
  }

  receive(
    address: string,
    envelopes: readonly Envelope[],
    storageId: string | null,
  ): void {
    this.received.push({ address, envelopes, storageId });
  }

  peerState(address: string, state: PeerState): void {
    this.#states.push({ address, state });
  }

  refused(
    _remote: string,
    code: string,
    reason: string,
    address?: string,
  ): void {
    const peer = address === undefined ? {} : { address };
    this.refusals.push({ code, reason, ...peer });
  }

  async snapshot(
    address: string,
    { chunks, ...transfer }: SnapshotTransfer,
  ): Promise<void> {
    this.openSnapshots++;
    const parts: Uint8Array[] = [this.kept];
    try {
      for await (const chunk of chunks(this.kept.length)) {
        parts.push(chunk);
        this.snapshotBytes += chunk.length;
        if (this.snapshotFailure !== undefined) throw this.snapshotFailure;
        if (this.skipsSnapshots) return;
      }
      this.snapshots.push({ address, transfer, bytes: joinBytes(parts) });
      this.kept = new Uint8Array(0);
    } catch (error) {
      if (this.keepsParts) this.kept = joinBytes(parts);
      throw error;
    } finally {
      this.openSnapshots--;
    }
  }
}

/** The hosts of a test case. */
export class TransportFixture {
  readonly options: TransportSuiteOptions;
  readonly #hosts: Host[] = [];

  constructor(options: TransportSuiteOptions) {
    this.options = options;
  }

  async host(
    clientAddress?: string,
    options: {
      readonly address?: string;
      readonly deployment?: string;
      readonly setup?: TransportSetup;
    } = {},
  ): Promise<Host> {
    const host = new Host(this.options.create(options.setup ?? {}), {
      deployment: options.deployment ?? DEPLOYMENT,
      address: options.address ?? await this.options.freeAddress(),
      clientAddress,
      storageId: `disk-${this.#hosts.length}`,
    });
    this.#hosts.push(host);
    await host.start();
    return host;
  }

  async pair(): Promise<readonly [Host, Host]> {
    return [await this.host(), await this.host()];
  }

  /**
   * Sends `bytes` to `target` from a new peer, after a correct handshake. Returns
   * the peer's address once `target` has closed the connection.
   */
  async sendRaw(target: string, bytes: Uint8Array): Promise<string> {
    if (this.options.actRaw !== undefined) {
      const from = await this.options.freeAddress();
      await this.options.actRaw({
        target,
        from,
        deployment: DEPLOYMENT,
        bytes,
      });
      return from;
    }
    const { address, transport } = await this.host();
    const dialler = diallerOf(transport);
    if (dialler === undefined) {
      throw new TypeError(
        "Cannot send an invalid frame: the suite does not know this transport's handshake. Return the result of `createTransport` from `create`, or set the option `actRaw`",
      );
    }
    const { channel, reader } = await openChannel(dialler, target, {
      purpose: "messages",
      signal: new AbortController().signal,
    });
    try {
      // The receiver may close the connection before the write has settled.
      await channel.write(bytes).catch(() => {});
      let isClosed = false;
      const onClose = () => isClosed = true;
      const drain = async () => {
        while (await reader.next() !== null);
      };
      drain().then(onClose, onClose);
      await eventually("the connection is closed", () => isClosed);
      return address;
    } finally {
      reader.dispose();
      channel.destroy();
    }
  }

  async close(): Promise<void> {
    await Promise.all(this.#hosts.map(({ transport }) => transport.close()));
  }
}
