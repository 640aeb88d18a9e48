/**
 * Passes on messages and snapshots between two hosts that cannot reach each
 * other, and unwraps those that a third host has passed on to this one.
 *
 * If a relay cannot reach the receiver, it returns the message. The sender may
 * then assume that the message has not arrived and never will.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { IgnoredReason } from "../../contracts/status.ts";
import type {
  Envelope,
  Relay,
  SnapshotTransfer,
  Transport,
} from "../../contracts/transport.ts";
import { type FrameDropped, Outbox } from "./outbox.ts";
import type { RelayRoutes } from "./relay_routes.ts";

/** The host that sent a message, as verified by the connection. */
export interface Sender {
  /** Address of the sender's host. */
  readonly address: string;
  /** Id of the sender's data directory, or `null` if unknown. */
  readonly storageId: string | null;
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

/** Dependencies of {@linkcode RelayService}. */
export interface RelayOptions {
  /** Its method `send` must not throw. */
  readonly transport: Pick<Transport, "send" | "sendSnapshot">;
  readonly routes: RelayRoutes;
  /** Returns the members of a group that runs on this host. */
  readonly peersOf: (group: GroupId) => RelayPeers | undefined;
  /** Called with this host's own messages that a relay has returned. */
  readonly onDropped: FrameDropped;
}

/** Handles the incoming messages and snapshots that have a {@linkcode Relay}. */
export class RelayService {
  readonly #options: RelayOptions;
  /** Messages that this host passes on for others. */
  readonly #relayed: Outbox;

  constructor(options: RelayOptions) {
    this.#options = options;
    this.#relayed = new Outbox(
      { send: (address, envelopes) => this.#passOn(address, envelopes) },
      (address, envelopes) => this.#returnAll(address, envelopes),
    );
  }

  /**
   * Returns the host that sent a message originally, or the reason to ignore
   * the message. Returns `null` if no member on this host has to handle the
   * message. Either this host passes on the message to another host, or a relay
   * has returned the message because it could not reach the receiver.
   *
   * @param sender The host from which the message came.
   */
  senderOf(
    sender: Sender,
    envelope: Envelope<Message>,
  ): Sender | IgnoredReason | null {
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
      this.#options.routes.failed(relay.address, sender.address);
      this.#options.onDropped(sender.address, [envelope]);
      return null;
    }
    // The transport may have duplicated the proposal. Do not pass on the second
    // copy: if this host returned the first copy to the sender, the sender has
    // proposed the command again.
    if (peers?.takeRequest(message) === false) return "repeated";
    const from = { type: "from", ...sender } as const;
    this.#relayed.add(relay.address, { ...envelope, relay: from });
    return null;
  }

  /**
   * Returns the host that sent a snapshot originally. Returns `null` if the
   * snapshot was for another host, which has installed it now.
   *
   * @throws {RaftError} `unsupported` if this host must not pass on the snapshot.
   */
  async snapshotSenderOf(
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
    const from = { type: "from", ...sender } as const;
    const onward = { ...transfer, relay: from };
    await transport.sendSnapshot(relay.address, onward, signal);
    return null;
  }

  /** Sends the messages that this host passes on. */
  flush(): void {
    this.#relayed.flush();
  }

  /** Sends messages of other hosts to their receiver, if it is reachable. */
  #passOn(address: string, envelopes: readonly Envelope[]): boolean {
    const { routes, transport } = this.#options;
    const isTrying = routes.noteAttempt(address);
    if (!isTrying) return transport.send(address, envelopes);
    transport.send(address, []);
    return false;
  }

  /** Tells the senders of messages that this host cannot reach `address`. */
  #returnAll(address: string, envelopes: readonly Envelope[]): void {
    for (const { relay, ...envelope } of envelopes) {
      if (relay === undefined) continue;
      this.#options.transport.send(relay.address, [{
        ...envelope,
        message: withoutData(envelope.message),
        relay: { type: "back", address },
      }]);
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
function withoutData(message: Envelope["message"]): Envelope["message"] {
  if (message.type === "appendEntries") return { ...message, entries: [] };
  if (message.type === "propose") return { ...message, commands: [] };
  return message;
}
