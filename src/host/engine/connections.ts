/**
 * The connections of a host to other hosts. All messages that a turn sends to
 * the same address are combined into one frame, unless they are too large. If a
 * host cannot be reached, its messages go through a third host that has a member
 * of the same group.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { IgnoredReason } from "../../contracts/status.ts";
import type {
  Envelope,
  PeerState,
  Relay,
  SnapshotTransfer,
  Transport,
} from "../../contracts/transport.ts";
import type { Clock } from "../../util/clock.ts";

/**
 * Payload bytes after which a new frame begins. If its queue is full, the
 * transport drops whole frames. With this limit, the data of one group does not
 * cause the loss of all other groups' heartbeats (H110).
 */
const MAX_FRAME_BYTES = 4 << 20;

/** A frame that is being filled. */
interface Frame {
  readonly address: string;
  readonly envelopes: Envelope[];
  /** Payload bytes in the frame. */
  bytes: number;
}

/** Called with the messages of a frame that could not be sent. */
export type FrameDropped = (
  address: string,
  envelopes: readonly Envelope[],
) => void;

/** Collects the messages that a turn sends to other hosts. */
export class Outbox {
  readonly #transport: Pick<Transport, "send">;
  readonly #onDropped: FrameDropped;
  /** Frames in the order in which they were created. */
  #frames: Frame[] = [];
  /** The frame that is being filled, by address. */
  readonly #open = new Map<string, Frame>();
  #frameCount = 0;

  constructor(transport: Pick<Transport, "send">, onDropped: FrameDropped) {
    this.#transport = transport;
    this.#onDropped = onDropped;
  }

  /** Number of frames passed to the transport. */
  get frameCount(): number {
    return this.#frameCount;
  }

  /** Adds a message to the frame for `address`. */
  add(address: string, envelope: Envelope): void {
    const bytes = payloadBytes(envelope.message);
    let frame = this.#open.get(address);
    if (frame === undefined || frame.bytes + bytes > MAX_FRAME_BYTES) {
      frame = { address, envelopes: [], bytes: 0 };
      this.#open.set(address, frame);
      this.#frames.push(frame);
    }
    frame.envelopes.push(envelope);
    frame.bytes += bytes;
  }

  /** Sends all frames. */
  flush(): void {
    if (this.#frames.length === 0) return;
    const frames = this.#frames;
    this.#frames = [];
    this.#open.clear();
    for (const { address, envelopes } of frames) {
      this.#frameCount++;
      if (this.#transport.send(address, envelopes)) continue;
      this.#onDropped(address, envelopes);
    }
  }
}

/**
 * Returns the total size of the commands in a message. The other fields are
 * small.
 */
function payloadBytes(message: Message): number {
  let bytes = 0;
  if (message.type === "appendEntries") {
    for (const entry of message.entries) {
      if (entry.type === "command") bytes += entry.data.length;
    }
  } else if (message.type === "propose") {
    for (const command of message.commands) bytes += command.length;
  }
  return bytes;
}

/** Largest number of answers that are repeated after a lost connection. */
const MAX_ANSWERS = 256;
/** Largest number of addresses whose last connection state is kept. */
const MAX_PEERS = 4_096;
/**
 * A transport tries to connect to a host only while it gets messages for that
 * host. After this many milliseconds without messages, the transport may have
 * stopped trying, although the host is reachable again. So the next messages,
 * except proposals, are sent directly and not through a relay.
 */
const TRYING_MS = 5_000;
/**
 * Milliseconds for which a relay is not used after it could not reach a host.
 * The time doubles with each failure up to the maximum. This limits the traffic
 * for a host that is down.
 */
const FIRST_PAUSE_MS = 250;
const MAX_PAUSE_MS = 4_000;

/**
 * Minimum time between two reports that the same host rejects connections, in
 * milliseconds. A different reason does not shorten this time.
 */
const REPORT_PAUSE_MS = 60_000;

/** The host that sent a message, as verified by the connection. */
export interface Sender {
  /** Address of the sender's host. */
  readonly address: string;
  /** Id of the sender's data directory, or `null` if unknown. */
  readonly incarnation: string | null;
}

/** The members of a group, as the member on this host knows them. */
export interface RelayPeers {
  /** Addresses of the other members. */
  readonly addresses: readonly string[];
  /** True until the initial members have elected their first leader. */
  readonly isBootstrapping: boolean;
  /** Returns the address of a member, or `undefined` if it is unknown. */
  addressOf(id: MemberId): string | undefined;
  /**
   * Records a proposal that this host receives or passes on. Returns false if
   * the same proposal was recorded before, or if it arrives far too late.
   * Always returns true for other messages.
   */
  takeRequest(message: Message): boolean;
}

/** A host to which the connection failed. */
interface Loss {
  /** Time from which relays are used. */
  readonly relaysFrom: number;
  /** Time at which the transport last got a reason to connect. */
  triedAt: number;
  /** Relays that could not reach the host, by address. */
  readonly pauses: Map<string, { readonly ms: number; readonly until: number }>;
}

/** Dependencies of {@linkcode Connections}. */
export interface ConnectionsOptions {
  /** The address of this host. */
  readonly address: string;
  readonly clock: Pick<Clock, "now">;
  readonly transport: Pick<Transport, "send" | "sendSnapshot">;
  /** Returns the members of a group that runs on this host. */
  readonly peersOf: (group: GroupId) => RelayPeers | undefined;
  /** Called with this host's own messages that could not be sent. */
  readonly onDropped: FrameDropped;
}

/**
 * Sends messages and snapshots, either directly or through a third host. It
 * never sends the same message in both ways, because a proposal could then be
 * applied twice.
 */
export class Connections {
  readonly #options: ConnectionsOptions;
  /** Last reported connection state of each host. */
  readonly #states = new Map<string, PeerState>();
  readonly states: ReadonlyMap<string, PeerState> = this.#states;
  /** The hosts whose state is not `connected`. */
  readonly #losses = new Map<string, Loss>();
  /** Time at which each host was last reported as rejected. */
  readonly #reportedAt = new Map<string, number>();
  /** The latest answers to the proposals of each host. */
  readonly #answers = new Map<string, readonly Envelope[]>();
  /** Messages that this host passes on for others. */
  readonly #relayed: Outbox;

  constructor(options: ConnectionsOptions) {
    this.#options = options;
    this.#relayed = new Outbox(
      { send: (address, envelopes) => this.#passOn(address, envelopes) },
      (address, envelopes) => this.#returnAll(address, envelopes),
    );
  }

  /** Returns true if a host is connected and does not answer late. */
  isConnected(address: string | undefined): boolean {
    return address !== undefined && this.#states.has(address) &&
      !this.#losses.has(address);
  }

  /** Returns the client address of another host, or `null` if unknown. */
  clientAddressAt(address: string): string | null {
    const state = this.#states.get(address);
    return state?.type === "connected" ? state.clientAddress : null;
  }

  /**
   * Returns the features that another host knows. Returns an empty list if that
   * host is not connected.
   */
  featuresAt(address: string): readonly string[] {
    const state = this.#states.get(address);
    return state?.type === "connected" ? state.features ?? [] : [];
  }

  /**
   * Describes the failed connections to the other members of a group, for an
   * error message. Connections to former members do not matter.
   */
  describeLost(group: GroupId): string {
    const { addresses = [], isBootstrapping = false } =
      this.#options.peersOf(group) ?? {};
    const lost = addresses.flatMap((address) => {
      const state = this.#states.get(address);
      const isLost = state !== undefined && state.type !== "connected";
      return isLost ? [`${address}: ${state.reason}`] : [];
    });
    if (isBootstrapping) {
      lost.unshift("a new group needs all its initial members, see explain()");
    }
    return lost.length === 0 ? "" : ` (${lost.slice(0, 4).join("; ")})`;
  }

  /**
   * Stores the state of a connection. A host that answers late keeps its state,
   * because it may only be busy or far away.
   *
   * @returns `returned` if the host was unreachable before.
   */
  update(
    address: string,
    state: PeerState,
  ): "unchanged" | "changed" | "returned" {
    const now = this.#options.clock.now();
    if (state.type === "connected") {
      this.#losses.delete(address);
      for (const { pauses } of this.#losses.values()) pauses.delete(address);
    } else {
      const { pauses = new Map(), relaysFrom = 0 } =
        this.#losses.get(address) ?? {};
      // A host that refuses connections has usually stopped. Relays would then
      // only delay the election of a new leader. But the host may also be
      // running behind a firewall, so use relays after a short pause.
      const isRefused = state.type === "unreachable" && state.refused;
      this.#losses.set(address, {
        relaysFrom: isRefused ? relaysFrom || now + FIRST_PAUSE_MS : 0,
        triedAt: now,
        pauses,
      });
      if (state.type === "unreachable" && state.isOpen) return "unchanged";
    }
    const before = this.#states.get(address);
    if (state.type === "rejected") {
      const reportedAt = this.#reportedAt.get(address) ?? -Infinity;
      const isPaused = now - reportedAt < REPORT_PAUSE_MS;
      // The other side chooses the reason, and could change it at each attempt.
      if (before?.type === "rejected" && isPaused) return "unchanged";
      this.#reportedAt.set(address, now);
    }
    if (before === undefined) this.#forgetOldest();
    // Without a network, an attempt to connect can be refused, the next one can
    // time out, and so on. Report only the first refusal of each outage.
    const refused = state.type === "unreachable" &&
      (state.refused || before?.type === "unreachable" && before.refused);
    const current = refused ? { ...state, refused } : state;
    this.#states.set(address, current);
    // The host may lack these answers, even if the connection was never lost.
    const answers = this.#answers.get(address);
    if (state.type === "connected" && answers !== undefined) {
      this.#transmit(address, answers);
    }
    if (before === undefined) return "changed";
    if (describeState(before) === describeState(current)) return "unchanged";
    const isReturn = before.type !== "connected" && state.type === "connected";
    return isReturn ? "returned" : "changed";
  }

  /**
   * Connects to hosts that this host may have to reach quickly. Followers send
   * each other messages only when the leader fails. The election should not have
   * to wait for new connections then.
   *
   * A member that reads its log applies old configurations first. There, a
   * former member can have the address of this host.
   */
  prepare(addresses: readonly string[]): void {
    for (const address of addresses) {
      const isOwn = address === this.#options.address;
      if (!isOwn && !this.#states.has(address)) this.#transmit(address, []);
    }
  }

  /**
   * Called when a frame has arrived from a host. Connects to this host again if
   * the transport has stopped trying.
   */
  heard(address: string): void {
    const loss = this.#losses.get(address);
    const now = this.#options.clock.now();
    if (loss === undefined || now - loss.triedAt < TRYING_MS) return;
    loss.triedAt = now;
    this.#transmit(address, []);
  }

  /** Sends messages of this host. Like `send` of the transport. */
  send(address: string, envelopes: readonly Envelope[]): boolean {
    this.#keepAnswers(address, envelopes);
    const { onDropped } = this.#options;
    const loss = this.#losses.get(address);
    if (loss === undefined) return this.#transmit(address, envelopes);
    const isTrying = this.#noteAttempt(loss);
    const direct: Envelope[] = [];
    const unsent: Envelope[] = [];
    const frames = new Map<string, Envelope[]>();
    for (const envelope of envelopes) {
      const isProposal = envelope.message.type === "propose";
      const relay = isTrying || isProposal
        ? this.#relayFor(address, envelope.group)
        : undefined;
      if (relay !== undefined) {
        const frame = frames.get(relay) ?? [];
        frame.push({ ...envelope, relay: { type: "to", address } });
        frames.set(relay, frame);
      } else if (isProposal) unsent.push(envelope);
      else direct.push(envelope);
    }
    // Do not add proposals to the transport's queue. A proposal could get lost
    // there, and its outcome would be unknown. Report it as dropped instead, so
    // that this host proposes the command again.
    if (unsent.length > 0) onDropped(address, unsent);
    // Send this frame even if it is empty, so that the transport connects to
    // the host as soon as possible.
    if (!this.#transmit(address, direct)) onDropped(address, direct);
    for (const [relay, frame] of frames) {
      if (this.#transmit(relay, frame)) continue;
      this.#failed(address, relay);
      onDropped(relay, frame);
    }
    return true;
  }

  /** Sends a snapshot. Like `sendSnapshot` of the transport. */
  sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    const { transport } = this.#options;
    const relay = this.#relayFor(address, transfer.group);
    if (relay === undefined) {
      return transport.sendSnapshot(address, transfer, signal);
    }
    const detour = { ...transfer, relay: { type: "to", address } } as const;
    return transport.sendSnapshot(relay, detour, signal);
  }

  /**
   * Returns the host that sent a message originally, or the reason to ignore
   * the message. Returns `null` if no member on this host has to handle the
   * message. Either this host passes on the message to another host, or a relay
   * has returned the message because it could not reach the receiver.
   *
   * @param sender The host from which the message came.
   */
  originOf(sender: Sender, envelope: Envelope): Sender | IgnoredReason | null {
    const { message, relay } = envelope;
    if (relay === undefined) return sender;
    const peers = this.#options.peersOf(envelope.group);
    const problem = checkRelay(peers, sender, relay);
    if (problem !== null) {
      // Do not return a proposal: its sender would propose the command again,
      // but this host could still pass on a second copy of the message later.
      if (relay.type === "to" && message.type !== "propose") {
        this.#returnAll(relay.address, [{
          ...envelope,
          relay: { type: "from", ...sender },
        }]);
      }
      return problem;
    }
    if (relay.type === "from") return relay;
    if (relay.type === "back") {
      this.#failed(relay.address, sender.address);
      this.#options.onDropped(sender.address, [envelope]);
      return null;
    }
    // The transport may have duplicated the proposal. Do not pass on the second
    // copy: if this host returned the first copy to the sender, the sender has
    // proposed the command again.
    if (peers?.takeRequest(message) === false) return "repeated";
    const origin = { type: "from", ...sender } as const;
    this.#relayed.add(relay.address, { ...envelope, relay: origin });
    return null;
  }

  /**
   * Returns the host that sent a snapshot originally. Returns `null` if the
   * snapshot was for another host, which has installed it now.
   *
   * @throws {RaftError} `unsupported` if this host must not pass on the snapshot.
   */
  async snapshotOrigin(
    sender: Sender,
    transfer: SnapshotTransfer,
  ): Promise<Sender | null> {
    const { group, relay } = transfer;
    if (relay === undefined) return sender;
    const { peersOf, transport } = this.#options;
    // Snapshots never come back. Without this check, a member could make this
    // host connect to any address.
    const problem = relay.type === "back"
      ? "wrongReceiver"
      : checkRelay(peersOf(group), sender, relay);
    if (problem !== null) {
      throw new RaftError(
        "unsupported",
        `Cannot pass on a snapshot of group ${group}: ${problem}`,
      );
    }
    if (relay.type === "from") return relay;
    // This signal never aborts. If the sender stops, reading its data fails,
    // and this transfer ends too.
    const { signal } = new AbortController();
    const origin = { type: "from", ...sender } as const;
    const onward = { ...transfer, relay: origin };
    await transport.sendSnapshot(relay.address, onward, signal);
    return null;
  }

  /** Sends the messages that this host passes on. */
  flush(): void {
    this.#relayed.flush();
  }

  /** Treats an exception of the transport as "not sent". */
  /**
   * Keeps the answers to proposals, to repeat them if the connection is lost.
   * Otherwise, a write of a follower would fail at its deadline, because its
   * member cannot repeat the proposal.
   */
  #keepAnswers(address: string, envelopes: readonly Envelope[]): void {
    for (const envelope of envelopes) {
      if (envelope.message.type !== "proposeResponse") continue;
      const earlier = this.#answers.get(address) ?? [];
      this.#answers.set(address, [...earlier.slice(1 - MAX_ANSWERS), envelope]);
    }
  }

  #transmit(address: string, envelopes: readonly Envelope[]): boolean {
    try {
      return this.#options.transport.send(address, envelopes);
    } catch {
      return false;
    }
  }

  /** Sends messages of other hosts to their receiver, if it is reachable. */
  #passOn(address: string, envelopes: readonly Envelope[]): boolean {
    const loss = this.#losses.get(address);
    if (loss === undefined || !this.#noteAttempt(loss)) {
      return this.#transmit(address, envelopes);
    }
    this.#transmit(address, []);
    return false;
  }

  /** Tells the senders of messages that this host cannot reach `address`. */
  #returnAll(address: string, envelopes: readonly Envelope[]): void {
    for (const { relay, ...envelope } of envelopes) {
      if (relay === undefined) continue;
      this.#transmit(relay.address, [{
        ...envelope,
        message: withoutData(envelope.message),
        relay: { type: "back", address },
      }]);
    }
  }

  /**
   * Records that a frame goes to a lost host. Returns true if the transport is
   * already trying to connect to the host.
   */
  #noteAttempt(loss: Loss): boolean {
    const now = this.#options.clock.now();
    const isTrying = now - loss.triedAt < TRYING_MS;
    loss.triedAt = now;
    return isTrying;
  }

  /** Returns a host that may be able to pass on messages to `address`. */
  #relayFor(address: string, group: GroupId): string | undefined {
    const { address: own, clock, peersOf } = this.#options;
    const loss = this.#losses.get(address);
    if (loss === undefined || clock.now() < loss.relaysFrom) return undefined;
    for (const relay of peersOf(group)?.addresses ?? []) {
      if (relay === address || relay === own) continue;
      if (clock.now() < (loss.pauses.get(relay)?.until ?? 0)) continue;
      if (!this.#losses.has(relay)) return relay;
      // Ask the transport to connect to the relay. It may be reachable again.
      this.#transmit(relay, []);
      this.#failed(address, relay);
    }
    return undefined;
  }

  /** Called if a relay could not pass on a message to `address`. */
  #failed(address: string, relay: string): void {
    const pauses = this.#losses.get(address)?.pauses;
    const before = pauses?.get(relay);
    const now = this.#options.clock.now();
    // Messages that were sent before the first failure count only once.
    if (before !== undefined && now < before.until) return;
    const ms = before === undefined
      ? FIRST_PAUSE_MS
      : Math.min(2 * before.ms, MAX_PAUSE_MS);
    pauses?.set(relay, { ms, until: now + ms });
  }

  /**
   * Limits the number of stored addresses, because unknown hosts can claim any
   * address (H126).
   */
  #forgetOldest(): void {
    if (this.#states.size < MAX_PEERS) return;
    for (const address of this.#states.keys()) {
      this.#states.delete(address);
      this.#losses.delete(address);
      this.#reportedAt.delete(address);
      this.#answers.delete(address);
      return;
    }
  }
}

/**
 * Checks a message or a snapshot that a third host passes on. Only members of
 * the group may send it, pass it on and receive it. Returns the reason to ignore
 * it, or `null` if it is allowed.
 */
function checkRelay(
  peers: RelayPeers | undefined,
  { address }: Sender,
  relay: Relay,
): IgnoredReason | null {
  if (peers === undefined) return "unknownGroup";
  if (!peers.addresses.includes(address)) return "unknownSender";
  const isKnown = relay.type !== "to" ||
    peers.addresses.includes(relay.address);
  return isKnown ? null : "wrongReceiver";
}

/** Returns a copy of the message without its entries or commands. */
function withoutData(message: Message): Message {
  if (message.type === "appendEntries") return { ...message, entries: [] };
  if (message.type === "propose") return { ...message, commands: [] };
  return message;
}

/**
 * Returns the part of a state whose changes are reported. This part does not
 * contain the reason why a host is unreachable, because each attempt to reach a
 * machine that is switched off can fail for a different reason.
 */
function describeState(state: PeerState): string {
  switch (state.type) {
    case "connected":
      return `${state.type} ${state.clientAddress}`;
    case "unreachable":
      return `${state.type} ${state.refused}`;
    case "rejected":
      return `${state.type} ${state.reason}`;
  }
}
